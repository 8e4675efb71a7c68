import { readFileSync, writeFileSync } from 'node:fs';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { LinkView } from '#features/applications/git/schemas.ts';
import { acknowledged, inApp, listBackups, putBack } from './checks.ts';
import { Finding } from './oracle.ts';
import type { Command, Step } from './schedule.ts';
import type { Site } from './site.ts';
import { checkStack, lookAtTestStack } from './test-stacks.ts';

const SYNC_MS = 300_000;

export interface Turn extends Step {
  readonly site: Site;
  /** Runs a command on the step's machine, in its project's folder. It throws unless the command succeeds. */
  readonly run: (...args: string[]) => Promise<string>;
  /** Starts the countdown to the step's fault. Otherwise it starts with the first command. */
  readonly arm: () => Promise<void>;
  /** Says that the project's data is about to be replaced by a backup that has this many writes. */
  readonly expectRewind: (leastCount: number) => void;
  /** Says that a rollback may set aside what a new version has written. No acknowledged write may be among that. */
  readonly expectBranches: () => void;
}

/** With `isBroken`, the application empties its data and exits, like a failed migration. */
function editProject({ site, project, number }: Turn, isBroken = false): void {
  const file = site.path('projects', project, 'compose.yaml');
  const content = JSON.parse(readFileSync(file, 'utf8'));
  const { app } = content.services;
  app.environment = { STEP: `${number}` };
  app.entrypoint = isBroken ? ['sh', '-c', ': >/data/count; sync; exit 3'] : undefined;
  writeFileSync(file, JSON.stringify(content));
}

function push(turn: Turn, isBroken: boolean): Promise<string> {
  editProject(turn, isBroken);
  turn.site.commit(`Step ${turn.number}${isBroken ? ', broken' : ''}`);
  turn.expectBranches();
  return turn.run('git', 'sync');
}

/** Returns the state of the project's latest commit, once the master has dealt with it. */
function untilSynced({ site, from, project }: Turn): Promise<string> {
  const read = async (): Promise<string | false> => {
    const { stdout, stderr } = await site.cli(from, ['git', 'sync', '--format', 'json']);
    const links: LinkView[] = stdout.match(/.+/g)?.map((line) => JSON.parse(line)) ?? [];
    const { state = '', detail } = links.find(({ stack }) => stack === project) ?? {};
    site.note(`git sync: ${project} is ${state}: ${detail} ${stderr}`);
    return stderr === '' && ['deployed', 'failed'].includes(state) && state;
  };
  return until('the commit is deployed or has failed', SYNC_MS, read, 3000);
}

/** What the owner does about git once the step's fault is over. */
export async function settleGit(turn: Turn): Promise<void> {
  const { site, kind, from, project, number, fault } = turn;
  if (kind === 'edit') site.commit(`Step ${number}, deployed by hand`);
  if (kind === 'bad-push') {
    if ((await untilSynced(turn)) !== 'failed') throw new Finding('false-calm', 'a broken commit reads as deployed');
    editProject(turn);
    site.commit(`Step ${number}, corrected`);
  }
  if (kind !== 'push' && kind !== 'bad-push') return;
  // A fault may fail an update, which is then not tried again by itself.
  if ((await untilSynced(turn)) === 'failed' && fault && kind === 'push')
    await site.must(from, ['git', 'retry', project]);
  const step = await until('its application answers', SYNC_MS, () => inApp(site, from, project, 'echo $STEP'), 1000);
  if (step !== `${number}`) throw new Finding('false-calm', `${project} runs the commit of step ${step}`);
}

/** What the owner types. */
export const PLAYS: Readonly<Record<Command, (turn: Turn) => Promise<unknown>>> = {
  drain: ({ run, machine }) => run('node', 'drain', nodeName(machine)),
  move: ({ run, project }) => run('migrate', '--stack', project),
  restart: ({ run }) => run('compose', 'restart'),
  edit: (turn) => {
    editProject(turn);
    return turn.run('up', '-d', '--wait');
  },
  'down-up': ({ run }) => run('down').then(() => run('up', '-d', '--wait')),
  'stop-start': ({ run }) => run('compose', 'stop').then(() => run('compose', 'start')),
  'put-back': ({ site, from, project, number, arm }) => putBack(site, from, project, `photo-${number}`, arm),
  restore: async ({ site, from, project, run, expectRewind }) => {
    const [task, leastCount] = [`${project}-app`, acknowledged(site, project)];
    await site.must(from, ['backup', 'now', task]);
    const id = (await listBackups(site)).find((backup) => backup.task === task && backup.newest)?.id ?? '';
    expectRewind(leastCount);
    await run('restore', '--yes', task, '--backup', id);
  },
  backup: ({ run, project }) => run('backup', 'now', '--stack', project),
  verify: ({ run, project }) => run('volume', 'verify', `${project}-app`),
  keys: ({ site, run, number }) =>
    run('cluster', 'rotate-keys', '--yes', '--key-file', site.path(`recovery-key-${number}`)),
  rebalance: ({ run }) => run('cluster', 'rebalance'),
  copies: async ({ site, run, project }) => {
    for (const copies of [site.machines.length, 2])
      await run('volume', 'convert', `${project}-app`, '--replication-copies', `${copies}`);
  },
  update: async ({ site, run, number }) => {
    await site.pushVersion(number);
    await run('compose', 'update', '--monitor', '3s');
  },
  push: (turn) => push(turn, false),
  // `git sync` exits with 1 here. `settleGit` checks the outcome.
  'bad-push': (turn) => push(turn, true).catch(() => {}),
  offsite: ({ run }) => run('offsite', 'now'),
  try: lookAtTestStack,
  check: checkStack,
  'try-update': async ({ site, run, number }) => {
    await site.pushVersion(number);
    await run('compose', 'update', '--try', '--monitor', '3s');
  },
};

/** What the owner types afterwards: the second half of a command that a fault may have interrupted. */
export function followUp({ kind, machine, project, fault }: Step): readonly string[] | undefined {
  if (kind === 'drain') return ['node', 'undrain', nodeName(machine)];
  if (fault === undefined) return undefined;
  if (kind === 'down-up' || kind === 'edit') return ['up', '-d'];
  if (kind === 'check') return ['try', project, '--check'];
  if (kind === 'stop-start' || kind === 'restart') return ['compose', 'start'];
  return kind === 'copies' ? ['volume', 'convert', `${project}-app`, '--replication-copies', '2'] : undefined;
}

import { setTimeout as delay } from 'node:timers/promises';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { measureCommit } from './everyday-commit.ts';
import { OwnerShell } from './everyday-shell.ts';
import { diskBytesOf } from './library-meter.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, compare, limitTotal, type Series } from './report.ts';
import { type BenchContext, inTurn, onHosts } from './rig.ts';

export const EVERYDAY_PARTS = ['disk', 'commands', 'commit'];

type Result = Pick<BenchReport, 'series' | 'comparisons'>;

const OURS = 'task-org';
const UNREPLICATED = 'task-org --replication none';
const DOCKER = 'docker-compose';
const UP = 'up -d --wait';
const QUICK_COMMANDS = ['ps', 'logs a', 'exec -T a true'];
/** Of each quick command in a trial. */
const REPEATS = 3;
const ALLOWED_FACTOR = 1.5;
const ALLOWED_MIB = 16;
/** Longer than the default interval of backups, so that the first one counts. */
const FIRST_BACKUP_MS = 15_000;

const service = (volume: string) => ({
  image: BUSYBOX_IMAGE,
  restart: 'always',
  command: ['sh', '-c', 'date | tee /data/x; trap "exit 0" TERM; while :; do sleep 1000 & wait; done'],
  volumes: [`${volume}:/data`],
});
const PROJECT = {
  'compose.yaml': { services: { a: service('one'), b: service('two') }, volumes: { one: {}, two: {} } },
};

/** Without `--parts`, the commit is left out. */
export const benchEveryday = (context: BenchContext): Promise<BenchReport> =>
  onHosts(context, 3, true, async (lab, all) => {
    const parts = context.parts ?? ['disk', 'commands'];
    const shell = new OwnerShell(lab);
    const cluster = new OurCluster(lab, all);
    cluster.fleet.hasDefaults = true;
    try {
      await cluster.form();
      const results: Result[] = [];
      if (parts.includes('disk') && context.sides.has('ours')) results.push(await measureDisk(lab, all, shell));
      if (parts.includes('commands')) results.push(await measureCommands(context, shell));
      if (parts.includes('commit')) results.push(await measureCommit(context, lab, shell));
      return {
        name: 'everyday',
        setting: [`three hosts with default settings, and Docker Compose on the first; parts: ${parts.join(', ')}`],
        series: results.flatMap(({ series }) => series),
        comparisons: results.flatMap(({ comparisons }) => comparisons),
      };
    } finally {
      cluster.close();
    }
  });

/** Also fails the run if the volumes are not replicated. */
async function untilInSync(shell: OwnerShell, stack: string): Promise<void> {
  const isInSync = async (): Promise<boolean> => {
    const lines = await shell.run([...shell.taskOrg, 'compose', '-p', stack, 'ps', '--format', 'json']);
    const rows = lines
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line) as TaskView['slots'][number]);
    return rows.length === 2 && rows.every(({ replication }) => replication?.state === 'in-sync');
  };
  await until(`the volumes of ${stack} are in sync`, 60_000, isInSync, 250);
}

async function measureDisk(lab: HostLab, all: readonly number[], shell: OwnerShell): Promise<Result> {
  const start = async (stack: string): Promise<string> => {
    const folder = shell.folder(stack, PROJECT);
    await shell.run([...shell.taskOrg, 'compose', ...UP.split(' ')], folder);
    await untilInSync(shell, stack);
    return folder;
  };
  const usedBytes = () => diskBytesOf(all.map((host) => `${lab.paths(host).home}/task-org`));
  // The first project also pays for what a machine stores only once, such as compiled code.
  const first = await start('disk0');
  await delay(FIRST_BACKUP_MS);
  const before = await usedBytes();
  const folders = [await start('disk1'), await start('disk2')];
  await delay(FIRST_BACKUP_MS);
  const mib = ((await usedBytes()) - before) / (2 * folders.length) / 2 ** 20;
  for (const folder of [first, ...folders]) await shell.run([...shell.taskOrg, 'compose', 'down'], folder);
  const metric = 'a nearly empty replicated volume, on all machines';
  return {
    series: [{ subject: OURS, metric, unit: 'MiB', samples: [mib] }],
    comparisons: [limitTotal(metric, mib, ALLOWED_MIB)],
  };
}

/** Each trial has a new project, from `up` to `down`. */
async function measureCommands(context: BenchContext, shell: OwnerShell): Promise<Result> {
  const series: (Series & { samples: number[] })[] = [];
  const find = (subject: string, metric: string) =>
    series.find((one) => one.subject === subject && one.metric === metric);
  let projects = 0;
  const trialOf = (subject: string) => async (round: number) => {
    const stack = `project${++projects}`;
    const folder = shell.folder(stack, PROJECT);
    const program = subject === DOCKER ? shell.dockerCompose : [...shell.taskOrg, 'compose'];
    const measure = async (metric: string, ...flags: string[]): Promise<number> => {
      const ms = await shell.time([...program, ...metric.split(' '), ...flags], folder);
      if (!find(subject, metric)) series.push({ subject, metric, unit: 'ms', samples: [] });
      if (round >= 0) find(subject, metric)?.samples.push(ms);
      return ms;
    };
    const upMs = await measure(UP, ...(subject === UNREPLICATED ? ['--replication', 'none'] : []));
    if (subject === OURS) await untilInSync(shell, stack);
    if (subject !== UNREPLICATED) {
      for (let i = 0; i < REPEATS; i++) for (const command of QUICK_COMMANDS) await measure(command);
      await measure('restart');
    }
    await measure('down');
    return upMs;
  };
  const ourTrials = context.sides.has('ours') ? context.trials : 0;
  await inTurn(context, [
    { subject: OURS, trials: ourTrials, trial: trialOf(OURS) },
    { subject: DOCKER, trials: context.sides.has('reference') ? context.referenceTrials : 0, trial: trialOf(DOCKER) },
    { subject: UNREPLICATED, trials: ourTrials, trial: trialOf(UNREPLICATED) },
  ]);
  const metrics = [UP, ...QUICK_COMMANDS, 'restart', 'down'];
  const target = (metric: string) => (metric === 'down' ? null : Number((1 / ALLOWED_FACTOR).toFixed(3)));
  return {
    series: metrics.flatMap((metric) => series.filter((one) => one.metric === metric)),
    comparisons: [
      ...metrics.map((metric) => compare(metric, find(OURS, metric), find(DOCKER, metric), 'smaller', target(metric))),
      compare(`${UP} --replication none`, find(UNREPLICATED, UP), find(DOCKER, UP), 'smaller'),
    ].filter((one) => one !== undefined),
  };
}

import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { clientAction, examples, whole } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { age, type Column, type Listing, type ListOptions, note, print, printList } from '#terminal/output.ts';
import { awaitData, noteCost, noteUndo } from '#terminal/replaced-data.ts';
import { verifyOption } from '#terminal/verify-option.ts';
import { waitForUpdate } from './client.ts';
import type { RevisionView, RollbackView } from './schemas.ts';

const pathOf = (task: string): string => `/v1/tasks/${encodeURIComponent(task)}`;

function parseScale(text: string): { task: string; replicas: number } {
  const [, task, count] = /^([^=]+)=(\d+)$/.exec(text) ?? [];
  if (task === undefined || Number(count) > LIMITS.replicasPerTask)
    throw new TaskOrgError(
      'invalid_input',
      `${text}: expected TASK=REPLICAS, with 0 to ${LIMITS.replicasPerTask} replicas`,
      {
        hint: 'task-org scale web=3',
      },
    );
  return { task, replicas: Number(count) };
}

export function scaleCommand(program: Command): void {
  const command = program
    .command('scale <task=replicas...>')
    .description('set the number of replicas; the others keep running');
  command.addHelpText('after', examples('task-org scale web=5', 'task-org scale web=2 worker=0'));
  clientAction(command, async (client, texts: string[]) => {
    const orders = texts.map(parseScale);
    // A mistyped name changes nothing.
    for (const { task } of orders) await client.get(pathOf(task));
    for (const { task, replicas } of orders) {
      await client.json('POST', `${pathOf(task)}/scale`, { replicas });
      print(`${task} scaled to ${replicas}`);
    }
  });
}

const MESSAGE_WIDTH = 80;
const COLUMNS: readonly Column<RevisionView>[] = [
  { title: 'REVISION', value: (one) => String(one.revision) },
  { title: 'CREATED', value: (one) => age(one.at) },
  { title: 'STATUS', priority: 'high', value: (one) => one.status },
  { title: 'IMAGE', priority: 'low', value: (one) => one.image, width: 36 },
  { title: 'CHANGE', value: (one) => one.change, width: 36 },
  { title: 'KEPT BACKUP', priority: 'low', value: (one) => age(one.backups[0]?.at ?? null) },
  { title: 'MESSAGE', value: (one) => one.message, width: MESSAGE_WIDTH },
];

/** Returns false if there is no such task. */
export async function showTaskHistory(client: ApiClient, task: string, options: ListOptions): Promise<boolean> {
  const listing = await client.get<Listing<RevisionView>>(`${pathOf(task)}/history`).catch(ignoreNotFound);
  if (listing === undefined) return false;
  printList(listing, COLUMNS, (one) => String(one.revision), options);
  // The table cuts it short, and it may end with what to do next.
  const latest = listing.items.at(-1);
  if (latest !== undefined && latest.message.length > MESSAGE_WIDTH) note(escapeLine(latest.message));
  return true;
}

interface RollbackOptions {
  readonly to?: number;
  readonly withData?: boolean;
  readonly verify?: boolean;
  readonly yes?: boolean;
  readonly detach?: boolean;
}

export function rollbackCommand(program: Command): void {
  const command = program
    .command('rollback <task>')
    .description('return a task to an earlier revision')
    .option('--to <revision>', 'which one (default: the last that was rolled out completely)', whole(1))
    .option('--with-data', 'also restore its data from before the update; newer data becomes an undo point')
    .addOption(verifyOption('with --with-data: '))
    .option('-y, --yes', 'do not ask before restoring data')
    .option('-d, --detach', 'do not wait for the rollout');
  command.addHelpText('after', examples('task-org rollback web', 'task-org rollback db --to 3 --with-data'));
  clientAction(command, async (client, task: string, { to, withData, verify, yes, detach }: RollbackOptions) => {
    if (verify && !withData) throw new TaskOrgError('invalid_input', '--verify needs --with-data');
    if (withData) {
      const earlier = (await client.get<Listing<RevisionView>>(`${pathOf(task)}/history`)).items.slice(0, -1);
      const target = earlier.findLast(({ status, revision }) =>
        to === undefined ? ['completed', 'rolled-back'].includes(status) : revision === to,
      );
      await noteCost(client, target?.backups ?? [], verify);
      await confirm(`Stop ${task} and restore its data from before the update?`, yes);
    }
    const { revision, changed, items, ...rest } = await client.json<RollbackView>('POST', `${pathOf(task)}/rollback`, {
      to,
      withData,
    });
    if (!changed) return print(`${task} already has the settings of revision ${revision}`);
    if (!detach && !withData) await waitForUpdate(client, task, Number.POSITIVE_INFINITY);
    if (withData) note(`newer data is kept as ${UNDO_POINT_TEXT}`);
    if (items !== undefined) noteUndo({ items, ...rest });
    const hasData = withData && !detach && (await awaitData(client, items ?? []));
    if (withData && !detach && !hasData && (await client.get<TaskView>(pathOf(task))).desired === 'running')
      process.exitCode = 1;
    const data = hasData || (withData && detach) ? ', with its data' : '';
    print(`${task} ${detach ? 'is rolling' : 'rolled'} back to revision ${revision}${data}`);
  });
}

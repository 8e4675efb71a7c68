import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { formatTime } from '#model/dates.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { age, type Column, type ListOptions, note, printList, printWarnings } from '#terminal/output.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';
import { showTaskHistory } from '#features/applications/rolling-updates/cli.ts';
import { POINT_PATTERN } from './model.ts';
import type { StackPoint, StackPoints } from './schemas.ts';

export const historyPath = (stack: string): string => `/v1/stacks/${encodeURIComponent(stack)}/history`;

export const isPointId = (text: string | undefined): boolean => new RegExp(POINT_PATTERN).test(text ?? '');

/** Reads the value of `--at`, which is a point or a time. */
export const readPoint = async (at: string): Promise<{ point: string } | { atMs: number }> =>
  isPointId(at) ? { point: at } : { atMs: await readPointInTime(at) };

/** Undefined if there is no such stack. A task's name need not even be valid for one. */
export const readHistory = (client: ApiClient, stack: string): Promise<StackPoints | undefined> =>
  client.get<StackPoints>(historyPath(stack)).catch((error: unknown) => {
    if (hasCode(error, 'not_found', 'invalid_input')) return undefined;
    throw error;
  });

const COLUMNS: readonly Column<StackPoint>[] = [
  { title: 'POINT', value: ({ id }) => id },
  { title: 'TIME', priority: 'high', value: ({ at }) => formatTime(at) },
  { title: 'AGE', priority: 'low', value: ({ at }) => age(at) },
  {
    title: 'WHAT',
    priority: 'high',
    value: (one) => one.description + (one.isInTrash ? ' (in the trash)' : ''),
    width: 100,
  },
  {
    title: 'IMAGES',
    priority: 'low',
    value: ({ images }) => [...new Set(images.map(({ image }) => image))].join(', '),
    width: 40,
  },
];

export function showPoints({ items, warnings }: StackPoints, options: ListOptions): void {
  printList({ items }, COLUMNS, ({ id }) => id, options);
  printWarnings(warnings);
}

async function showHistory(client: ApiClient, name: string | undefined, options: ListOptions & { stack?: string }) {
  const stack = options.stack ?? name;
  if (stack === undefined || (name !== undefined && options.stack !== undefined))
    throw new TaskOrgError('invalid_input', 'name one stack or task', { hint: 'task-org compose ls lists the stacks' });
  if (name !== undefined && (await showTaskHistory(client, name, options))) return;
  const history = await readHistory(client, stack);
  if (history === undefined)
    throw new TaskOrgError('not_found', `no task or stack ${stack}`, { hint: 'task-org compose ls lists the stacks' });
  showPoints(history, options);
  if (options.quiet || options.format === 'json') return;
  if (history.items.length === 0)
    return note(`${stack} has no earlier point yet. Each backup and each change adds one.`);
  note(`To look at a point: task-org try ${stack} --at POINT. To go back to it: task-org restore ${stack} --at POINT.`);
}

export function historyCommand(program: Command): void {
  const command = program
    .command('history [task]')
    .usage('[options] STACK | TASK')
    .description('list the points that a stack can go back to, or the revisions of a task')
    .option('--stack <name>', 'a Compose project, if a task has the same name');
  const lines = examples(
    'task-org history shop',
    'task-org try shop --at p3f9a21c        # look at that point in a test stack',
    'task-org restore shop --at p3f9a21c    # go back to it',
  );
  clientAction(listOptions(command).addHelpText('after', lines), showHistory);
}

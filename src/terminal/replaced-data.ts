import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { untilStartedOnData } from '#client/wait-for-data.ts';
import { restoreCommandLine } from '#model/restore-command.ts';
import { describeCost, describeUnread } from '#model/restore-cost-text.ts';
import type { RestoreCost } from '#model/restore-needs.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { ReplacedData } from '#services/api/schemas-data.ts';
import { note, print, printWarnings, shortId } from './output.ts';
import { taskReader } from './stopped-dependencies.ts';
import { verifyPresent } from './verify-option.ts';

/** A stack with all of its data sets. */
type Stack = { readonly name: string; readonly sets: readonly string[] };

/** What the older commands for restoring have always printed. Scripts may read it. */
const olderCommandLine: typeof restoreCommandLine = (what, ...ids) =>
  `task-org backup restore ${what} ${ids.map(shortId).join(' ')}`;

/** The command that returns to the data from before, if any differed. `--stack` needs an id for each of `stack.sets`. */
export function undoCommand(
  items: ReplacedData['items'],
  stack?: Stack,
  commandLine = olderCommandLine,
): string | undefined {
  if (items.every(({ former }) => former === undefined)) return undefined;
  if (stack?.sets.length === items.length && items.every(({ set }) => stack.sets.includes(set)))
    return commandLine(`--stack ${stack.name}`, ...items.map(({ former, backup }) => former ?? backup));
  return items.flatMap(({ set, former }) => (former === undefined ? [] : commandLine(set, former))).join(' && ');
}

/** How a restore of whole tasks asks and reports. */
export interface RestoreOptions {
  readonly yes?: boolean | undefined;
  /** Stop after the plan. */
  readonly dryRun?: boolean | undefined;
  /** Read all present files first, whatever their size. */
  readonly verify?: boolean | undefined;
  /**
   * Called as soon as the data is switched, before the tasks have started on it. By default `printReplaced`. Returns the line that
   * must end the output, if there is one.
   */
  readonly report?: (replaced: ReplacedData, stack?: Stack) => string | undefined;
}

/** Without an id, of the newest backup. Empty if a cost is unknown, as to a peer of an earlier release. The restore itself reports any obstacle. */
export const costsOf = (
  client: ApiClient,
  backups: readonly { readonly set: string; readonly id?: string }[],
): Promise<RestoreCost[]> =>
  Promise.all(
    backups.map(({ set, id }) =>
      client.get<RestoreCost>(`/v1/volumes/${encodeURIComponent(set)}/restore-cost${queryString({ backup: id })}`),
    ),
  ).catch(() => []);

export function noteUnread(costs: readonly RestoreCost[]): void {
  const unread = describeUnread(costs);
  if (unread !== undefined) note(`${unread} Add --verify to read them first, while the task still runs.`);
}

/** With `verify`, the present files are read first. */
export async function noteCost(
  client: ApiClient,
  backups: readonly { readonly set: string; readonly id: string }[],
  verify = false,
): Promise<void> {
  if (verify) await verifyPresent(client, backups);
  const costs = await costsOf(client, backups);
  if (costs.length > 0) note(escapeLine(describeCost(costs)));
  if (!verify) noteUnread(costs);
}

/** After a warning, the kept data may lack the last writes. */
export const stateBefore = (warnings: readonly string[] = []): string =>
  warnings.length === 0 ? 'state before' : 'last backup before';

function undoLine(
  { items, warnings }: ReplacedData,
  stack?: Stack,
  commandLine = olderCommandLine,
): string | undefined {
  const undo = undoCommand(items, stack, commandLine);
  return undo && `back to the ${stateBefore(warnings)}: ${undo}`;
}

export function noteUndo(replaced: ReplacedData, stack?: Stack, commandLine = restoreCommandLine): void {
  printWarnings(replaced.warnings ?? []);
  const line = undoLine(replaced, stack, commandLine);
  if (line !== undefined) note(line);
}

/** Returns the line with the command that undoes the restore. Scripts of the older commands expect it as the last line. */
export function printReplaced(replaced: ReplacedData, stack?: Stack): string | undefined {
  for (const { set, backup } of replaced.items) print(`${set} ${shortId(backup)}`);
  noteUndo(replaced, stack, olderCommandLine);
  return undoLine(replaced, stack);
}

/**
 * Shows the progress until the replicas have started on their new data. Returns false, after saying so, if one has not.
 * `lastLine` has been printed already, so that Ctrl-C cannot lose it. It is repeated if any line follows it.
 */
export async function awaitData(
  client: ApiClient,
  items: readonly { readonly set: string }[],
  lastLine?: string,
): Promise<boolean> {
  let hasPrinted = false;
  const tell = (text: string): void => {
    hasPrinted = true;
    note(escapeLine(text));
  };
  const notStarted = await untilStartedOnData(
    taskReader(client),
    items.map(({ set }) => set),
    tell,
  );
  notStarted.forEach(tell);
  if (hasPrinted && lastLine !== undefined) note(lastLine);
  return notStarted.length === 0;
}

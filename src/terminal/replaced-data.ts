import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { untilStartedOnData } from '#client/wait-for-data.ts';
import { restoreCommandLine } from '#model/restore-command.ts';
import { describeCost, describeUnread } from '#model/restore-cost-text.ts';
import type { RestoreCost } from '#model/restore-needs.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { ReplacedData } from '#services/api/schemas-data.ts';
import { note, printWarnings } from './output.ts';
import { taskReader } from './stopped-dependencies.ts';
import { verifyPresent } from './verify-option.ts';

/** A stack with all of its data sets. */
type Stack = { readonly name: string; readonly sets: readonly string[] };

/** The command that returns to the data from before, if any differed. `--stack` needs an id for each of `stack.sets`. */
export function undoCommand(items: ReplacedData['items'], stack?: Stack): string | undefined {
  if (items.every(({ former }) => former === undefined)) return undefined;
  if (stack?.sets.length === items.length && items.every(({ set }) => stack.sets.includes(set)))
    return restoreCommandLine(`--stack ${stack.name}`, ...items.map(({ former, backup }) => former ?? backup));
  return items.flatMap(({ set, former }) => (former === undefined ? [] : restoreCommandLine(set, former))).join(' && ');
}

/** How a restore of whole tasks asks and reports. */
export interface RestoreOptions {
  readonly yes?: boolean | undefined;
  /** Stop after the plan. */
  readonly dryRun?: boolean | undefined;
  /** Read all present files first, whatever their size. */
  readonly verify?: boolean | undefined;
  /** Called as soon as the data is switched, before the tasks have started on it. */
  report(replaced: ReplacedData, stack?: Stack): void;
}

/** Without an id, of the newest backup. Empty if a cost is unknown. The restore itself reports any obstacle. */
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

export function noteUndo({ items, warnings = [] }: ReplacedData): void {
  printWarnings(warnings);
  const undo = undoCommand(items);
  if (undo !== undefined) note(`back to the ${stateBefore(warnings)}: ${undo}`);
}

/** Shows the progress until the replicas have started on their new data. Returns false, after saying so, if one has not. */
export async function awaitData(client: ApiClient, items: readonly { readonly set: string }[]): Promise<boolean> {
  const tell = (text: string): void => note(escapeLine(text));
  const notStarted = await untilStartedOnData(
    taskReader(client),
    items.map(({ set }) => set),
    tell,
  );
  notStarted.forEach(tell);
  return notStarted.length === 0;
}

import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import type { BackupView, ReplacedData } from '#services/api/schemas-data.ts';
import { confirm } from '#terminal/confirm.ts';
import type { NodeView } from '#services/api/schemas.ts';
import { bytes, type Listing, note, print, shortId } from '#terminal/output.ts';
import { awaitData, noteCost, type RestoreOptions } from '#terminal/replaced-data.ts';
import type { StackBackup, StackHistory } from '#features/data/backup/schemas.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import { describeMoments, instantAt } from './instants.ts';
import { backupAt, backupById, describeBackup } from './select.ts';

// Backs up and restores all data of a stack.

const route = (stack: string, action: string): string => `/v1/stacks/${encodeURIComponent(stack)}/${action}`;

export function printBackup({ set, id, files, sizeBytes, holders }: BackupView): void {
  print(`${set} ${shortId(id)}, ${files} files, ${bytes(sizeBytes)}, on ${holders.join(', ')}`);
}

/** Throws refused if a new backup should be on another machine and is on none, unless the cluster has only one that holds data. */
export async function expectCopies(client: ApiClient, backups: readonly BackupView[]): Promise<void> {
  const alone = backups.filter(({ copies, copiesWanted }) => copiesWanted > 0 && copies === 0);
  if (alone.length === 0) return;
  const { items } = await client.get<Listing<NodeView>>('/v1/nodes');
  const places = alone.map(({ set, source }) => `only ${source} has this backup of ${set}`).join('; ');
  if (items.filter(({ role }) => role !== 'witness').length === 1)
    return note(`${places}, because the cluster has no other machine`);
  throw new TaskOrgError('refused', `so far ${places}`, {
    hint: 'it is kept, and copied once another machine can take it; task-org status says what is in the way',
  });
}

export async function backUpStack(client: ApiClient, stack: string): Promise<void> {
  const { items, changing, point, windowMs, warnings } = await client.json<StackBackup>('POST', route(stack, 'backup'));
  for (const backup of items) printBackup(backup);
  for (const warning of warnings) note(`warning: ${warning}`);
  if (changing.length <= 1) note('These backups show the stack at one instant.');
  else
    note(
      `warning: ${changing.join(', ')} could not be paused together, so their backups may be up to ${(windowMs / 1000).toFixed(1)} s apart; ` +
        'for one instant, try again, or stop the stack first',
    );
  const choice = point === undefined ? `--backup ${items.map(({ id }) => shortId(id)).join()}` : `--at ${point}`;
  note(`back to them: task-org restore --stack ${stack} ${choice}`);
  await expectCopies(client, items);
}

/** A backup for each data set: the one among `ids` that is its own, else that of `instant`, else the last one up to `atMs`, else the newest. */
export function chooseBackups(
  sets: StackHistory['items'],
  ids: readonly string[],
  atMs: number | undefined,
  instant?: readonly string[],
): BackupView[] {
  const named = ids.flatMap((id) => {
    const found = sets.flatMap((set) => {
      try {
        return backupById(set, id);
      } catch (error) {
        if (hasCode(error, 'not_found')) return [];
        throw error;
      }
    });
    if (found.length === 0)
      throw new TaskOrgError('not_found', `no data set of the stack has a backup or branch ${id}`, {
        hint: 'task-org backup ls shows its task. If the volumes have changed tasks since, use task-org restore TASK --backup ID',
      });
    if (found.some((one) => one.id !== found[0]?.id))
      throw new TaskOrgError('invalid_input', `${id} matches several backups`, { hint: 'give more of the id' });
    return found;
  });
  return sets.map((set, i) => {
    const [own, ...others] = new Set(named.filter((one) => one.set === set.id));
    if (others.length > 0)
      throw new TaskOrgError('invalid_input', `several backups of ${set.id} are given; choose one`);
    if (own !== undefined) return own;
    if (instant !== undefined) return backupById(set, instant[i]);
    if (atMs !== undefined) return backupAt(set, atMs);
    if (ids.length === 0) return backupById(set, undefined);
    throw new TaskOrgError('invalid_input', `none of the ids is a backup of ${set.id}`, {
      hint: 'add one of its ids, or --at for the data sets without one',
    });
  });
}

interface StackChoice {
  readonly ids: readonly string[];
  readonly atMs: number | undefined;
  /** Each data set takes its own last backup up to `atMs`, even if the stack has a common instant. */
  readonly mixesTimes?: boolean | undefined;
}

export async function restoreStack(
  client: ApiClient,
  stack: string,
  { ids, atMs, mixesTimes }: StackChoice,
  { yes, dryRun, verify, report }: RestoreOptions,
): Promise<void> {
  const history = await client.get<StackHistory>(route(stack, 'backups'));
  const { items, running, warnings } = history;
  const instant = atMs === undefined || mixesTimes ? undefined : instantAt(history, atMs);
  const chosen = chooseBackups(items, ids, atMs, instant?.backups);
  for (const one of chosen) note(`${one.set} continues from ${describeBackup(one)}.`);
  for (const line of describeMoments(history, chosen, atMs, `task-org restore --stack ${stack}`)) note(line);
  for (const warning of warnings) note(`warning: ${warning}`);
  note(`Later writes are not in them; the current data is kept as ${UNDO_POINT_TEXT}.`);
  if (running.length > 0) note(`${running.join(', ')}: all are stopped for this, and started again.`);
  await noteCost(client, chosen, verify);
  if (dryRun) return;
  await confirm('Go on?', yes);
  const backups = chosen.map(({ set, id }) => ({ set, backup: id }));
  const done = await client.json<ReplacedData>('POST', route(stack, 'restore'), { backups });
  report(done, { name: stack, sets: items.map(({ id }) => id) });
  await awaitData(client, done.items);
}

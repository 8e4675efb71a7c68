import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { formatTime } from '#model/dates.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import { confirm } from '#terminal/confirm.ts';
import { noteFreedSpace } from '#terminal/freed-space.ts';
import { age, type Column, type Listing, note, print, printList, printWarnings } from '#terminal/output.ts';
import { restoreFromTrashCommand } from '#terminal/trash-note.ts';
import type { TrashRestore, TrashView } from './schemas.ts';
import { describeContents, describeRestore, describeSubject, LIVE_FOLDERS_HINT } from './text.ts';

// The parts of `restore` and `df` that concern the trash.

interface Flags {
  readonly yes?: boolean | undefined;
  readonly dryRun?: boolean | undefined;
}

/** Newest first. Empty if `backup` cannot be an id. */
export async function listTrash(client: ApiClient, backup?: string): Promise<readonly TrashView[]> {
  try {
    return (await client.get<Listing<TrashView>>(`/v1/trash${queryString({ backup })}`)).items;
  } catch (error) {
    if (hasCode(error, 'invalid_input')) return [];
    throw error;
  }
}

/** Whether the entry is the stack or the task of that name, has that task or data set, or is a task of that stack. */
export const isNamed = (entry: TrashView, name: string): boolean =>
  [entry.name, entry.stack, ...entry.tasks, ...entry.dataSets].includes(name) || entry.dataSets.includes(`${name}.0`);

const COLUMNS: Column<TrashView>[] = [
  { title: 'ID', value: ({ id }) => id },
  { title: 'NAME', value: ({ name }) => name },
  { title: 'KIND', value: ({ kind }) => kind },
  { title: 'DELETED', value: ({ at }) => age(at) },
  { title: 'KEPT UNTIL', value: ({ expiresAt }) => formatTime(expiresAt, { unit: 'minute' }) },
  { title: 'DATA', value: describeContents },
];

export function showTrash(items: readonly TrashView[], options: { readonly format?: string }): void {
  printList({ items }, COLUMNS, ({ id }) => id, options);
}

const describe = (entry: TrashView): string =>
  `${describeSubject(entry)}, deleted ${age(entry.at)}: ${describeContents(entry)}`;

/** Shows the plan, asks, and restores. Returns false after a dry run. */
export async function restoreEntry(client: ApiClient, entry: TrashView, { yes, dryRun }: Flags): Promise<boolean> {
  const route = `/v1/trash/${entry.id}/restore`;
  const plan = await client.json<TrashRestore>('POST', `${route}?dryRun=true`);
  for (const line of [`From the trash comes the ${describe(entry)}.`, ...describeRestore(plan)]) note(line);
  if (dryRun) return false;
  await confirm('Restore it?', yes);
  const { trash, warnings = [] } = await client.json<TrashRestore>('POST', route);
  printWarnings(warnings);
  if (trash !== undefined) note(`To undo it, go back to what it replaced: ${restoreFromTrashCommand(trash)}`);
  if (entry.hasLiveFolders) note(LIVE_FOLDERS_HINT);
  return true;
}

/** Makes a backup in the trash a branch of the present data, so that an ordinary restore finds it. Returns false after a dry run. */
export async function recallBackup(client: ApiClient, entry: TrashView, id: string, flags: Flags): Promise<boolean> {
  note(`Backup ${id} is in the trash, with the ${describe(entry)}.`);
  note(`${restoreFromTrashCommand(entry)} brings all of that back instead.`);
  if (flags.dryRun) return false;
  await confirm(`Add only this backup to the present data, as ${UNDO_POINT_TEXT}?`, flags.yes);
  await client.json('POST', `/v1/trash/${entry.id}/backups/${id}`);
  return true;
}

/** `df --empty-trash`. `which` is an id or a name, and without it everything goes. */
export async function emptyTrash(
  client: ApiClient,
  which: string | undefined,
  yes: boolean | undefined,
): Promise<void> {
  const all = await listTrash(client);
  const byId = all.filter(({ id }) => id === which);
  const entries = byId.length > 0 ? byId : all.filter(({ name }) => which === undefined || name === which);
  if (entries.length === 0 && which !== undefined)
    throw new TaskOrgError('not_found', `the trash has no entry with the name or id ${which}`, {
      hint: 'task-org restore --trash lists the trash',
    });
  if (entries.length === 0) return note('the trash is empty');
  for (const entry of entries) note(describe(entry));
  await confirm(`Delete ${entries.length === 1 ? 'it' : `these ${entries.length}`} for good, with all backups?`, yes);
  for (const { id, name } of entries) {
    await client.json('DELETE', `/v1/trash/${id}`);
    print(name);
  }
  noteFreedSpace();
}

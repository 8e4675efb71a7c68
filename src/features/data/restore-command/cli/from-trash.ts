import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { isNamed, listTrash, recallBackup, restoreEntry, showTrash } from '#features/data/trash/cli.ts';
import type { TrashView } from '#features/data/trash/schemas.ts';
import { describeSubject } from '#features/data/trash/text.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { age, type Listing, note } from '#terminal/output.ts';
import { restoreFromTrashCommand } from '#terminal/trash-note.ts';
import { untilRunning } from './outcome.ts';
import { type Flags, invalid, type Names } from './request.ts';

// What a command has moved to the trash.

/** Newest first. */
export async function trashedUnder(client: ApiClient, { task, stack }: Names): Promise<TrashView[]> {
  return (await listTrash(client)).filter((entry) => [task, stack].some((name) => name && isNamed(entry, name)));
}

export const trashHint = (entry: TrashView): string =>
  `the ${describeSubject(entry)} that was deleted ${age(entry.at)} is in the trash: ${restoreFromTrashCommand(entry)}`;

/** `restore --trash`. Without a name and an id it lists the trash. */
export async function restoreFromTrash(client: ApiClient, names: Names | undefined, flags: Flags): Promise<void> {
  const id = typeof flags.trash === 'string' ? flags.trash : undefined;
  const all = await (names === undefined ? listTrash(client) : trashedUnder(client, names));
  if (names === undefined && id === undefined) {
    if (flags.yes || flags.dryRun) throw invalid('name what to restore', 'task-org restore --trash lists the trash');
    showTrash(all, flags);
    return note(all.length > 0 ? 'Next: task-org restore NAME --trash [ID] brings one back.' : 'The trash is empty.');
  }
  // In `restore --trash photos`, the name stands in the place of the id.
  const byId = all.filter((one) => one.id === id);
  const entries = byId.length > 0 ? byId : all.filter((one) => id === undefined || (!names && isNamed(one, id)));
  const [entry] = entries;
  if (entry === undefined)
    throw new TaskOrgError(
      'not_found',
      `the trash has no ${[names?.stack, id].filter(Boolean).join(' with the id ')}`,
      {
        hint: 'it may have been restored already, as task-org events would show; task-org restore --trash lists the trash',
      },
    );
  // A repeated command must not swap back what the first one has replaced.
  if (entry.isSuperseded && byId.length === 0) {
    showTrash(entries, {});
    throw new TaskOrgError('refused', `nothing was changed: ${entry.name} has been restored from the trash already`, {
      hint: `to replace it by one of these, give its id: ${restoreFromTrashCommand(entry)}`,
    });
  }
  if (entries.length > 1) {
    showTrash(entries, {});
    note(`This is the newest of these, ${entry.id}. For another, add its id after --trash.`);
  }
  if (!(await restoreEntry(client, entry, flags))) return;
  const { kind, name } = entry;
  if (kind === 'stack' || kind === 'task') await untilRunning(client, { kind, name });
  else note(`The ${describeSubject(entry)} is back.`);
}

/** Lets `--backup ID` name a backup that is only in the trash. Returns false if a dry run ends here. */
export async function recallFromTrash(client: ApiClient, name: string, flags: Flags): Promise<boolean> {
  for (const id of flags.backup?.split(',') ?? []) {
    const entry = (await listTrash(client, id)).find((one) => isNamed(one, name));
    if (entry === undefined) continue;
    const present = await Promise.all(
      entry.dataSets.map((set) =>
        client.get<Listing<BackupView>>(`/v1/backups${queryString({ task: set })}`).catch(ignoreNotFound),
      ),
    );
    if (present.some((listing) => listing?.items.some((backup) => backup.id.startsWith(id) || backup.id.endsWith(id))))
      continue;
    if (present.every((listing) => listing === undefined))
      throw new TaskOrgError('not_found', `${name} does not exist now`, {
        hint: `first restore it: ${trashHint(entry)}`,
      });
    if (!(await recallBackup(client, entry, id, flags))) return false;
  }
  return true;
}

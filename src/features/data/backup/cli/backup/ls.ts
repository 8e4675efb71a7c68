import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { completedAt } from '#model/backups.ts';
import { describeKeptFor } from '#model/kept-backups.ts';
import { describeBackupProgress, describeCopies } from '#services/api/copies-text.ts';
import { describeHold } from '#services/api/hold-text.ts';
import type { BackupView, VolumeView } from '#services/api/schemas-data.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import {
  age,
  bytes,
  type Column,
  type Listing,
  type ListOptions,
  note,
  printList,
  printWarnings,
  shortId,
} from '#terminal/output.ts';
import { queryString } from '#client/query-string.ts';
import { describeKind } from '#services/api/lost-writes-text.ts';
import type { TaskView } from '#services/api/schemas.ts';

export const copiesOf = (v: { readonly copies: number; readonly copiesWanted: number }): string =>
  `${describeCopies(v.copies, v.copiesWanted, '/')}${v.copies < v.copiesWanted ? ' under-replicated' : ''}`;

function reasonOf({ reason, held, keptFor }: BackupView): string {
  if (held) return `held: ${held}`;
  if (reason !== '' || keptFor === undefined) return reason;
  return keptFor === 'update' ? describeKeptFor(keptFor) : `${describeKeptFor(keptFor)}, kept until removed`;
}

export function backupColumns(options: ListOptions): Column<BackupView>[] {
  return [
    { title: 'ID', value: (b) => (options.trunc === false ? b.id : shortId(b.id)) },
    { title: 'TASK', priority: 'key', value: (b) => b.set, width: 32 },
    { title: 'KIND', priority: 'high', value: describeKind },
    { title: 'HELD', priority: 'high', value: (b) => (b.held ? 'yes' : ''), isSummary: true },
    { title: 'AGE', priority: 'high', value: (b) => age(completedAt(b)) },
    { title: 'SOURCE', priority: 'low', value: (b) => b.source, width: 24 },
    { title: 'HOLDERS', priority: 'low', value: (b) => b.holders.join(','), width: 36 },
    { title: 'COPIES', priority: 'high', value: copiesOf },
    { title: 'FILES', priority: 'low', value: (b) => String(b.files) },
    { title: 'SIZE', value: (b) => bytes(b.sizeBytes) },
    { title: 'NEW', priority: 'low', value: (b) => bytes(b.newBytes) },
    { title: 'LEFT OUT', value: (b) => String(b.leftOut ?? '') },
    { title: 'REASON', value: reasonOf, width: 48 },
  ];
}

export const listVolumes = (client: ApiClient, task: string | undefined): Promise<Listing<VolumeView>> =>
  client.get(`/v1/volumes${queryString({ task })}`);

export async function listBackups(client: ApiClient, task: string | undefined): Promise<Listing<BackupView>> {
  const listing = await client.get<Listing<BackupView>>(`/v1/backups${queryString({ task })}`);
  if (task === undefined) return listing;
  const view = await client.get<TaskView>(`/v1/tasks/${encodeURIComponent(task)}`).catch(() => undefined);
  if (view?.data?.history === 'offsite') {
    note(`${view.name} has backup.history offsite: task-org offsite snapshots lists its backups.`);
    if (listing.items.length > 0)
      note(`These stay until you remove them: task-org backup rm ${task} $(task-org backup ls -q ${task})`);
  }
  if (view?.data?.progress) note(`A backup of ${view.name} is running: ${describeBackupProgress(view.data.progress)}.`);
  if (view?.group && listing.items.length === 0)
    note(`The volumes of ${view.name} belong to its group's owner; name ${view.group} instead.`);
  return listing;
}

export function lsCommand(backup: Command): void {
  const command = listOptions(backup.command('ls [task]').description('list backups and branches, newest first'));
  command.addHelpText(
    'after',
    examples('task-org backup ls db', 'task-org backup ls --filter kind=branch', 'task-org backup ls -q db'),
  );
  clientAction(command, async (client, task: string | undefined, options: ListOptions) => {
    const listing = await listBackups(client, task);
    // An undo point may have the id of a backup.
    const isRepeated = (one: BackupView): boolean =>
      one.isUndoPoint === true &&
      listing.items.some(({ id, set, kind }) => kind === 'backup' && id === one.id && set === one.set);
    const items =
      options.quiet && !options.filter?.length ? listing.items.filter((one) => !isRepeated(one)) : listing.items;
    printList({ ...listing, items }, backupColumns(options), (b) => b.id, options);
    if (options.quiet || (listing.items.length > 0 && !listing.items.some(({ held }) => held))) return;
    for (const volume of (await listVolumes(client, task)).items)
      printWarnings(
        (volume.held ?? []).filter(({ cause }) => cause !== 'mismatch').map((held) => describeHold(volume.task, held)),
      );
  });
}

import type { ApiClient } from '#client/api-client.ts';
import { listTrash } from '#features/data/trash/cli.ts';
import { completedAt } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { describeKeptFor } from '#model/kept-backups.ts';
import { shortList } from '#model/short-list.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { BackupView, VolumeView } from '#services/api/schemas-data.ts';
import { age, bytes, type Column, type Listing, note, printList, shortId } from '#terminal/output.ts';
import { type Flags, invalid } from './request.ts';

// What `restore` lists while the user has not chosen a name or a time.

/** Ends a listing of choices. With `--yes` or `--dry-run` the caller expected more, so the command fails. */
export function askForChoice(flags: Flags, command: string, idFlag = '--backup ID'): void {
  const hint = `${command} --at WHEN, with an age such as 2h or a time, or ${idFlag}`;
  if (flags.yes || flags.dryRun) throw invalid('nothing was changed: choose a version', hint);
  note(`Nothing was changed. To restore: ${hint}.`);
}

/** A hint for a name that is no task's. It may be that of a service, typed outside the project's folder, or of a stack. */
export async function namesLike(client: ApiClient, typed: string): Promise<string> {
  const { items } = await client.get<Listing<TaskView>>('/v1/tasks');
  const names = items
    .filter(({ name, stack }) => stack === typed || name === `${stack}-${typed}`)
    .map(({ name }) => name);
  return names.length > 0 ? `you may mean the task ${shortList(names, 5)}` : 'task-org restore lists the tasks';
}

interface Restorable {
  readonly name: string;
  readonly stack: string | null;
  readonly paths: readonly string[];
  readonly backups: number;
  readonly sizeBytes: number;
  readonly isRemoved: boolean;
}

const RESTORABLE_COLUMNS: Column<Restorable>[] = [
  { title: 'TASK', value: ({ name, isRemoved }) => (isRemoved ? `${name} (removed)` : name) },
  { title: 'STACK', value: ({ stack }) => stack ?? '' },
  { title: 'BACKUPS', value: ({ backups }) => String(backups) },
  { title: 'SIZE', value: ({ sizeBytes }) => bytes(sizeBytes) },
  { title: 'PATHS', value: ({ paths }) => paths.join(', '), width: 80 },
];

export async function showRestorable(client: ApiClient, flags: Flags): Promise<void> {
  const [volumes, tasks] = await Promise.all([
    client.get<Listing<VolumeView>>('/v1/volumes'),
    client.get<Listing<TaskView>>('/v1/tasks'),
  ]);
  const sets = volumes.items.filter(({ filesOf }) => filesOf === undefined);
  const items = sets.map((one): Restorable => {
    const hasSiblings = sets.some(({ task, id }) => task === one.task && id !== one.id);
    return {
      name: hasSiblings ? one.id : one.task,
      stack: tasks.items.find(({ name }) => name === one.task)?.stack ?? null,
      paths: one.volumes.map(({ path }) => path),
      backups: one.backups,
      sizeBytes: one.sizeBytes,
      isRemoved: one.removed,
    };
  });
  printList({ ...volumes, items }, RESTORABLE_COLUMNS, ({ name }) => name, flags);
  note(
    'Next: task-org restore TASK, STACK or TASK:PATH lists its backups. With --offsite it lists off-site snapshots.',
  );
  const trashed = [...new Set((await listTrash(client)).map(({ name }) => name))];
  if (trashed.length > 0) note(`In the trash, which task-org restore --trash lists: ${shortList(trashed, 10)}.`);
}

function describeKind({ kind, reason, held, keptFor, newest }: BackupView): string {
  if (kind === 'branch') return `branch: ${reason}`;
  if (held) return `kept: ${held}`;
  return [newest && 'newest', keptFor && describeKeptFor(keptFor)].filter(Boolean).join(', ');
}

const BACKUP_COLUMNS: Column<BackupView>[] = [
  { title: 'ID', value: ({ id }) => shortId(id) },
  { title: 'TASK', value: ({ set }) => set },
  { title: 'TIME', value: (backup) => formatTime(completedAt(backup)) },
  { title: 'AGE', value: (backup) => age(completedAt(backup)) },
  { title: 'FILES', value: ({ files }) => String(files) },
  { title: 'SIZE', value: ({ sizeBytes }) => bytes(sizeBytes) },
  { title: 'NOTE', value: describeKind, width: 60 },
];

/** Of one data set: the oldest backup, and every one that has a note. */
export function landmarks(kept: readonly BackupView[]): BackupView[] {
  const oldestAt = Math.min(...kept.filter(({ kind }) => kind !== 'branch').map(({ at }) => at));
  return kept.filter((one) => one.at === oldestAt || describeKind(one) !== '');
}

/** `sets` has the backups and branches of each data set. A table of several sets leaves out the routine backups. */
export function showBackups(sets: readonly (readonly BackupView[])[], flags: Flags): void {
  const isShortened = sets.length > 1 && flags.format !== 'json';
  const items = sets.flatMap((kept) => (isShortened ? landmarks(kept) : kept).toSorted((a, b) => b.at - a.at));
  printList({ items }, BACKUP_COLUMNS, ({ id }) => id, flags);
  const others = sets.flat().length - items.length;
  if (others > 0) note(`Backups in between, which --at also finds: ${others}. task-org restore TASK lists them all.`);
}

export function describeInstants(instants: readonly { readonly at: number }[]): string {
  const times = instants.map(({ at }) => at);
  const [first, last] = [formatTime(Math.min(...times)), formatTime(Math.max(...times))];
  return `Common instants of all its data, which --at prefers: ${times.length}, from ${first} to ${last}.`;
}

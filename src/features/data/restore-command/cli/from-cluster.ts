import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { isPointId, readHistory, showPoints } from '#features/applications/stack-history/cli.ts';
import { loadBackupRestores } from '#features/data/backup/cli.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import { completedAt, snapshotAt } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { type Listing, note, printWarnings } from '#terminal/output.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';
import { askForChoice, describeInstants, namesLike, showBackups } from './choices.ts';
import { trashedUnder, trashHint } from './from-trash.ts';
import { restoreToPoint } from './to-point.ts';
import { optionsOf, untilRunning } from './outcome.ts';
import { argumentOf, type Flags, invalid, type Names, type Subject, subjectOf } from './request.ts';

// A whole task or stack, from the cluster's own backups. A stack goes back to a point of its history, or with only its data.

interface History extends Subject, Pick<StackHistory, 'instants'> {
  /** The backups and branches of each data set. */
  readonly sets: readonly (readonly BackupView[])[];
  readonly warnings: readonly string[];
}

async function stackHistory(client: ApiClient, name: string): Promise<History | undefined> {
  try {
    const history = await client.get<StackHistory>(`/v1/stacks/${encodeURIComponent(name)}/backups`);
    return { ...history, kind: 'stack', name, sets: history.items.map(({ kept }) => kept) };
  } catch (error) {
    // The stack exists, but none of its data has a backup here.
    if (hasCode(error, 'refused')) return { kind: 'stack', name, sets: [], warnings: [] };
    // A task's name need not be valid for a stack.
    if (hasCode(error, 'not_found') || hasCode(error, 'invalid_input')) return undefined;
    throw error;
  }
}

async function taskHistory(client: ApiClient, name: string): Promise<History | undefined> {
  const listing = await client
    .get<Listing<BackupView>>(`/v1/backups${queryString({ task: name })}`)
    .catch(ignoreNotFound);
  return (
    listing && { kind: 'task', name, sets: [...Map.groupBy(listing.items, ({ set }) => set).values()], warnings: [] }
  );
}

async function noBackups(client: ApiClient, { kind, name }: Subject): Promise<TaskOrgError> {
  const route = `/v1/tasks/${encodeURIComponent(name.replace(/\.\d+$/, ''))}`;
  const task = kind === 'task' ? await client.get<TaskView>(route).catch(ignoreNotFound) : undefined;
  if (task?.group === undefined)
    return new TaskOrgError('not_found', `the cluster has no backup of ${name}`, {
      hint: `task-org restore lists what it has; add --offsite for off-site snapshots`,
    });
  // The name of one service must not replace the data of the others.
  return invalid(
    `${name} shares its volumes with other tasks`,
    `task-org restore ${task.group} takes all of them back, and task-org restore ${name}:PATH only one volume`,
  );
}

async function findHistory(client: ApiClient, names: Names): Promise<History> {
  const found = await Promise.all([
    names.task === undefined ? undefined : taskHistory(client, names.task),
    names.stack === undefined ? undefined : stackHistory(client, names.stack),
  ]);
  const [task, stack] = found.map((one) => (one?.sets.some((kept) => kept.length > 0) ? one : undefined));
  const meant = subjectOf({ task: task?.name, stack: stack?.name })?.kind === 'task' ? task : stack;
  if (meant !== undefined) return meant;
  const [trashed] = await trashedUnder(client, names);
  if (trashed !== undefined)
    throw new TaskOrgError('not_found', `the cluster has no backup of ${names.stack} outside the trash`, {
      hint: trashHint(trashed),
    });
  const known = found.find(Boolean);
  if (known !== undefined) throw await noBackups(client, known);
  throw new TaskOrgError('not_found', `the cluster has no task or stack ${names.stack}, and no data of one`, {
    hint: `${await namesLike(client, `${names.stack}`)}; add --offsite for one that only an off-site snapshot has`,
  });
}

/** Points to the off-site snapshots, which reach further back. */
async function requireOldEnough(client: ApiClient, history: History, atMs: number): Promise<void> {
  const backups = history.sets.flat().filter(({ kind }) => kind !== 'branch');
  const oldestAt = Math.min(...backups.map(completedAt));
  if (snapshotAt(history.sets.flat(), atMs, completedAt) || backups.length === 0) return;
  if (history.instants?.some(({ at }) => at <= atMs)) return;
  const command = `task-org restore ${argumentOf(history)}`;
  const [trashed] = await trashedUnder(client, { task: history.name });
  throw new TaskOrgError(
    'not_found',
    `the oldest backup of ${history.name} in the cluster is from ${formatTime(oldestAt)}`,
    {
      hint: trashed
        ? trashHint(trashed)
        : `${command} lists its backups, and ${command} --offsite the off-site snapshots`,
    },
  );
}

/** For a restore of only the data, a point stands for its backups. */
async function withBackupsOfPoint(client: ApiClient, { stack = '' }: Names, { at, ...flags }: Flags): Promise<Flags> {
  if (!isPointId(at)) return { ...flags, ...(at !== undefined && { at }) };
  const point = (await readHistory(client, stack))?.items.find(({ id }) => id === at);
  if (!point?.backups.length)
    throw new TaskOrgError('not_found', `there is no stack ${stack} with data at the point ${at}`, {
      hint: 'task-org history STACK lists the points of a stack',
    });
  return { ...flags, backup: point.backups.map(({ id }) => id).join() };
}

/** Returns false if the name means no stack that has a history. */
async function restoreWholeStack(client: ApiClient, { task, stack }: Names, flags: Flags): Promise<boolean> {
  const history = stack === undefined || flags.dataOnly ? undefined : await readHistory(client, stack);
  if (stack === undefined || !history?.items.length) return false;
  const ofTask = task === undefined ? undefined : await taskHistory(client, task);
  subjectOf({ task: ofTask?.sets.length ? task : undefined, stack });
  if ((flags.at ?? flags.backup) !== undefined) await restoreToPoint(client, stack, flags);
  else {
    showPoints(history, flags);
    askForChoice(flags, `task-org restore --stack ${stack}`, '--at POINT');
    note(`To look at it first: task-org try ${stack} --at POINT. For one file or folder, write TASK:PATH.`);
  }
  return true;
}

export async function restoreFromCluster(client: ApiClient, names: Names, given: Flags): Promise<void> {
  if (await restoreWholeStack(client, names, given)) return;
  const flags = await withBackupsOfPoint(client, names, given);
  const atMs = flags.at === undefined ? undefined : await readPointInTime(flags.at);
  const ids = flags.backup?.split(',') ?? [];
  const history = await findHistory(client, names);
  const { kind, name } = history;
  if (atMs === undefined && ids.length === 0) {
    showBackups(history.sets, flags);
    if (history.instants?.length) note(describeInstants(history.instants));
    printWarnings(history.warnings);
    for (const entry of (await trashedUnder(client, names)).slice(0, 3)) note(`Also, ${trashHint(entry)}`);
    askForChoice(flags, `task-org restore ${argumentOf(history)}`);
    return note('For one file or folder, write TASK:PATH. For off-site snapshots, add --offsite.');
  }
  if (kind === 'task' && ids.length + (atMs === undefined ? 0 : 1) > 1)
    throw invalid('a task takes either --at or one backup id');
  if (atMs !== undefined) await requireOldEnough(client, history, atMs);
  const { restoreTask, restoreStack } = await loadBackupRestores();
  const choice = { ids, atMs, mixesTimes: flags.mixTimes };
  if (kind === 'stack') await restoreStack(client, name, choice, optionsOf(flags));
  else await restoreTask(client, name, atMs === undefined ? ids.join() : { atMs }, optionsOf(flags));
  if (!flags.dryRun) await untilRunning(client, history);
}

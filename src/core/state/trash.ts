import { type Static, Type } from 'typebox';
import {
  backupOf,
  type BackupRecord,
  compareBackup,
  type DataSetId,
  dataSetOf,
  type DataSetRecord,
  newestBackup,
  partsOfDataSet,
  snapshotsOf,
  type TakenBackup,
} from '#model/backups.ts';
import type { ApplyResult } from '#model/commands.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, Str, WallSchema } from '#model/record-schemas.ts';
import { RECORD_SCHEMAS, type TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { SEED_PATTERN, TaskSpec } from '#model/task-spec.ts';
import { addEvent } from './change.ts';
import { defineCommand, defineRecord, type RecordTable } from './descriptors.ts';
import { discardCopies, isSavedIn, replicatedVolumes, type VolumeRecord } from './replicated-volumes.ts';
import { OK, refused } from './results.ts';
import type { Change, ClusterState } from './types.ts';
import { hasUndoPoints } from './undo-points.ts';
import { ownSpec } from './volume-holds.ts';

// The trash keeps the records that a removal has deleted, so that it can be undone. Chunks and the copies of replicated volumes stay
// where they are. src/features/data/trash/README.md has the rules.

export const TRASH_VERSION = 14;
/** From this records version, the trash also takes single backups, the data of removed tasks, secrets and configs. */
export const TRASHED_PARTS_VERSION = 15;
export const TRASH_LIMITS = { keepMs: 7 * 86_400_000, entries: 5000, droppedAtOnce: 500 } as const;

/** The log index of the removal. */
export const TrashId = Type.String({ pattern: '^[0-9]{1,16}$' });

const TrashEntry = Closed({
  kind: Type.Enum(['stack', 'task', 'backups', 'secret', 'config']),
  /** For backups, that of their task. */
  name: Str(128),
  at: WallSchema,
  /** The stack kept its files and some of its data. Of a task, the entry has only data sets that no replica used. */
  isPartial: Type.Optional(Type.Literal(true)),
  /** The tasks whose last writes may be in none of its backups. */
  unsaved: Type.Optional(Type.Array(Str(63))),
});
export type TrashEntry = Static<typeof TrashEntry>;

/** By id. The keys of the other tables are that id, a slash, and the key that the record had. */
export const trashEntries = defineRecord({ prefix: 'trash', schema: TrashEntry });
export const trashedTasks = defineRecord({ prefix: 'trash-task', schema: TaskSpec });
export const trashedData = defineRecord({
  prefix: 'trash-data',
  schema: Type.Unsafe<DataSetRecord>(RECORD_SCHEMAS.data),
});
const trashedVolumes = defineRecord({
  prefix: 'trash-volume',
  schema: Type.Unsafe<VolumeRecord>(replicatedVolumes.schema),
});
/** Any other `restorable` record, with its prefix. It is checked against its own schema when it comes back. */
const trashedRecords = defineRecord({ prefix: 'trash-record', schema: Type.Unknown() });

const CONTENTS = [trashedTasks, trashedData, trashedVolumes, trashedRecords];
export const TRASH_RECORDS = [trashEntries, ...CONTENTS];
export const TRASH_PREFIXES = TRASH_RECORDS.map(({ prefix }) => prefix);

export interface Trashed extends TrashEntry {
  readonly id: string;
  /** Each map is by the key that its records had. */
  readonly specs: ReadonlyMap<string, TaskSpec>;
  /** With the project files, and an empty set for each slot that had no backup yet. */
  readonly sets: ReadonlyMap<string, DataSetRecord>;
  readonly volumes: ReadonlyMap<string, VolumeRecord>;
  readonly records: ReadonlyMap<string, unknown>;
}

const entryIdOf = (key: string): string => key.slice(0, key.indexOf('/'));

function byEntry<T>(table: RecordTable<T>, state: ClusterState): (id: string) => Map<string, T> {
  const groups = Map.groupBy(table.all(state), ([key]) => entryIdOf(key));
  return (id) => {
    const sorted = groups.get(id)?.sort(([a], [b]) => (a < b ? -1 : 1)) ?? [];
    return new Map(sorted.map(([key, value]) => [key.slice(id.length + 1), value]));
  };
}

const entryIds = (state: ClusterState): string[] =>
  [...trashEntries.all(state).keys()].sort((a, b) => Number(a) - Number(b));

/** Oldest first. It reads the whole trash. */
export function trashContents(state: ClusterState): Trashed[] {
  const [specs, sets] = [byEntry(trashedTasks, state), byEntry(trashedData, state)];
  const [volumes, records] = [byEntry(trashedVolumes, state), byEntry(trashedRecords, state)];
  return entryIds(state).map((id) => ({
    ...(trashEntries.get(state, id) as TrashEntry),
    ...{ id, specs: specs(id), sets: sets(id), volumes: volumes(id), records: records(id) },
  }));
}

const SEED = new RegExp(SEED_PATTERN);
/** Whether the set holds uploaded project files. Those are named after their content, so equal names mean equal files. */
export const isSeedSet = (id: DataSetId): boolean => SEED.test(partsOfDataSet(id).taskName);

/**
 * Adds an entry for these tasks, before they are removed. Until the command and its hooks have been applied, every data set, volume
 * and `restorable` record that they delete goes into that entry.
 */
export function openTrash(change: Change, entry: Omit<TrashEntry, 'at'>, tasks: readonly TaskRecord[]): void {
  const { state } = change;
  const oldest = trashEntries.all(state).size >= TRASH_LIMITS.entries ? entryIds(state)[0] : undefined;
  if (oldest !== undefined) drop(change, [{ kind: 'entry', entryId: oldest }]);
  const id = String(change.index);
  trashEntries.put(change, id, { ...entry, at: change.at });
  const keep = (prefix: string, key: string, value: unknown): void => {
    if (prefix === 'data') trashedData.put(change, `${id}/${key}`, value as DataSetRecord);
    else if (prefix === replicatedVolumes.prefix) trashedVolumes.put(change, `${id}/${key}`, value as VolumeRecord);
    else trashedRecords.put(change, `${id}/${prefix}/${key}`, value);
  };
  const specs = tasks.map((task) => ownSpec(state, task)).filter(({ oneOff, volumesOnly }) => !oneOff && !volumesOnly);
  for (const spec of specs) trashedTasks.put(change, `${id}/${spec.name}`, spec);
  // Project files may stay now, and be deleted while the entry still needs them.
  for (const { seed } of specs.flatMap(({ volumes }) => volumes)) {
    const files = seed === undefined ? undefined : state.dataSets.get(dataSetOf(seed, 0));
    if (files !== undefined) keep('data', files.id, files);
  }
  change.trash = { specs, keep };
}

/** Gives the open entry an empty set for each slot without a backup, so that a first backup can still be recorded. */
export function awaitFirstBackups(change: Change, { id: taskId, spec, slots }: TaskRecord): void {
  for (const id of spec.backup === undefined ? [] : slots.map(({ slot }) => dataSetOf(spec.name, slot)))
    if (!change.state.dataSets.has(id)) change.trash?.keep('data', id, { id, taskId, backups: [], branches: [] });
}

/** The set in the trash that gets the late backups of a removed task: its own, or else one of that name if no other set has the name. */
export function trashedSetOf(
  state: ClusterState,
  set: DataSetId,
  taskId: TaskId,
): { readonly key: string; readonly record: DataSetRecord } | undefined {
  if (state.tasks.has(taskId)) return undefined;
  const named = [...trashedData.all(state)]
    .flatMap(([key, record]) => (record.id === set ? { key, record } : []))
    .filter(({ key }) => trashEntries.get(state, entryIdOf(key))?.kind !== 'backups')
    .sort((a, b) => Number(entryIdOf(b.key)) - Number(entryIdOf(a.key)));
  return named.find(({ record }) => record.taskId === taskId) ?? (state.dataSets.has(set) ? undefined : named[0]);
}

/** Records the backup of a removed task in the trash. Undefined if its data is not there. */
export function commitToTrash(
  change: Change,
  set: DataSetId,
  taskId: TaskId,
  backup: TakenBackup,
): ApplyResult | undefined {
  const found = trashedSetOf(change.state, set, taskId);
  if (found === undefined) return undefined;
  const { key, record } = found;
  if (backupOf(record, backup.root) !== undefined) return OK;
  const newest = newestBackup(record);
  const isFinal =
    record.taskId === taskId &&
    backup.generation.provisional === undefined &&
    backup.parent === (newest?.root ?? null) &&
    (newest === undefined || compareBackup(backup, newest) > 0) &&
    !(newest?.chosen && newest.generation.g === backup.generation.g);
  if (!isFinal && record.branches.length >= LIMITS.branchesPerSet)
    return refused('limit', `${set} has ${LIMITS.branchesPerSet} branches in the trash already`);
  const time = hasUndoPoints(change.state) && { setAsideAt: change.at };
  const branch = { ...backup, index: change.index, reason: 'its task was removed before', ...time };
  const added = isFinal ? { backups: [...record.backups, backup] } : { branches: [...record.branches, branch] };
  trashedData.put(change, key, { ...record, ...added });
  const entry = trashEntries.get(change.state, entryIdOf(key));
  const unsaved = entry?.unsaved?.filter((name) => !isFinal || name !== partsOfDataSet(set).taskName);
  if (entry && unsaved) trashEntries.put(change, entryIdOf(key), { ...entry, unsaved });
  return OK;
}

export const trashedBackups = (state: ClusterState): BackupRecord[] =>
  [...trashedData.all(state).values()].flatMap(snapshotsOf);
export const isTrashedVolume = (state: ClusterState, id: string): boolean =>
  [...trashedVolumes.all(state).values()].some((volume) => volume.id === id);

/**
 * A deletion from the trash. `entry` deletes the entry with all that it has. `saved-volumes` deletes only those of its replicated
 * volumes whose data is all in its backups, so the entry can still be restored.
 */
interface TrashDeletion {
  readonly kind: 'entry' | 'saved-volumes';
  readonly entryId: string;
}

/** In the stored command `trash.drop`, a deletion is the id of its entry, and this suffix marks `saved-volumes`. */
const SAVED_VOLUMES_SUFFIX = '.copies';

/** Returns the element of `ids` in `dropTrash` that stands for the deletion. */
export const encodeDeletion = ({ kind, entryId }: TrashDeletion): string =>
  kind === 'entry' ? entryId : entryId + SAVED_VOLUMES_SUFFIX;

const decodeDeletion = (id: string): TrashDeletion =>
  id.endsWith(SAVED_VOLUMES_SUFFIX)
    ? { kind: 'saved-volumes', entryId: id.slice(0, -SAVED_VOLUMES_SUFFIX.length) }
    : { kind: 'entry', entryId: id };

const isSaved = (state: ClusterState, key: string, volume: VolumeRecord): boolean =>
  isSavedIn(volume, trashedData.get(state, key));

/** The space that a deletion would free on one machine. */
export interface TrashUse extends TrashDeletion {
  readonly name: string;
  readonly at: number;
  /** An estimate of its chunks in the machine's store. */
  readonly backupBytes: number;
  /** The replicated volumes that the machine may have a copy of, and an estimate of their size. */
  readonly volumeIds: string[];
  readonly volumeBytes: number;
}

/**
 * Returns the deletions that would free space on a machine, in the order in which to make them: first the saved volumes of all
 * entries, which loses no data, and then the entries, oldest first. Each volume counts for only one of the two.
 */
export function trashOn(state: ClusterState, node: NodeId): TrashUse[] {
  const contents = trashContents(state);
  const usesOf = (kind: TrashDeletion['kind']): TrashUse[] =>
    contents.map(({ id, name, at, sets, volumes }) => {
      const own = [...volumes].filter(([set, volume]) => {
        const deletedWith = isSaved(state, `${id}/${set}`, volume) ? 'saved-volumes' : 'entry';
        return deletedWith === kind && (volume.inSync.includes(node) || volume.stale.includes(node));
      });
      const volumeBytes = own.reduce((bytes, [set]) => bytes + (newestBackup(sets.get(set))?.sizeBytes ?? 0), 0);
      const deletedSets = kind === 'entry' ? [...sets.values()] : [];
      const backupBytes = deletedSets.reduce((bytes, set) => bytes + storedBytes(set, node), 0);
      return { kind, entryId: id, name, at, backupBytes, volumeIds: own.map(([, volume]) => volume.id), volumeBytes };
    });
  return [...usesOf('saved-volumes'), ...usesOf('entry')].filter(
    ({ backupBytes, volumeIds }) => backupBytes > 0 || volumeIds.length > 0,
  );
}

function storedBytes(set: DataSetRecord, node: NodeId): number {
  const [oldest, ...later] = snapshotsOf(set).filter(({ holders }) => holders.includes(node));
  return later.reduce((bytes, { newBytes }) => bytes + newBytes, oldest?.sizeBytes ?? 0);
}

/** Deletes the records of entries. Their volumes stay unless the caller has discarded them. */
export function deleteTrashEntries(change: Change, ids: readonly string[]): void {
  for (const table of CONTENTS)
    for (const key of [...table.all(change.state).keys()].filter((one) => ids.includes(entryIdOf(one))).sort())
      table.delete(change, key);
  for (const id of ids) trashEntries.delete(change, id);
}

function drop(change: Change, deletions: readonly TrashDeletion[]): void {
  const { state } = change;
  for (const [key, volume] of [...trashedVolumes.all(state)].sort(([a], [b]) => (a < b ? -1 : 1))) {
    const isDeleted = deletions.some(
      ({ kind, entryId }) => entryId === entryIdOf(key) && (kind === 'entry' || isSaved(state, key, volume)),
    );
    if (!isDeleted) continue;
    trashedVolumes.delete(change, key);
    discardCopies(change, volume.id);
  }
  const whole = deletions.flatMap(({ kind, entryId }) => (kind === 'entry' ? entryId : []));
  deleteTrashEntries(change, whole);
}

const WHY = { expired: 'after seven days', space: 'because a machine needs the space', emptied: 'on request' } as const;

/** Makes the deletions that `ids` encode. Unknown entries are ignored, so a repeat changes nothing. Only whole entries get an event. */
export const dropTrash = defineCommand({
  name: 'trash.drop',
  schema: Closed({
    ids: Type.Array(Str(32), { maxItems: TRASH_LIMITS.droppedAtOnce }),
    cause: Type.Enum(['expired', 'space', 'emptied']),
  }),
  apply: (change, { ids, cause }) => {
    const entries = ids.flatMap((id) => trashEntries.get(change.state, id) ?? []);
    drop(change, ids.map(decodeDeletion));
    const names = shortList(
      entries.map(({ kind, name }) => `${kind} ${name}`),
      10,
    );
    if (entries[0] !== undefined)
      addEvent(change, 'trash.dropped', entries[0].name, `deleted from the trash ${WHY[cause]}: ${names}`);
    return OK;
  },
});

import { ownerOf } from '#core/state/apply-data.ts';
import { taskSubmit } from '#core/state/apply-tasks.ts';
import { addEvent, deleteDataSet, putDataSet } from '#core/state/change.ts';
import { defineCommand, tableOf } from '#core/state/descriptors.ts';
import { splitKey } from '#core/state/keys.ts';
import { discardCopies, discardVolume, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import {
  deleteTrashEntries,
  isSeedSet,
  openTrash,
  type Trashed,
  TrashId,
  trashContents,
  trashedData,
  trashEntries,
} from '#core/state/trash.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { asBackup, withBranch } from '#core/state/undo-points.ts';
import { backupOf, type DataSetId, hasBackups, partsOfDataSet } from '#model/backups.ts';
import { wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { submissionId } from '#model/submission-id.ts';
import { referencesOf } from '#model/task-secrets.ts';
import { checkFeatures } from '#features/applications/compose/core.ts';
import { STACK_LIMITS, type StackRecord, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { hasSecret, SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { backupsRefusal, displaceSecret, putBackups, secretRefusal } from './restore-parts.ts';

// Brings an entry of the trash back in one log entry: its data, its other records and its tasks.

export const findTrashed = (state: ClusterState, id: string): Trashed | undefined =>
  trashContents(state).find((entry) => entry.id === id);

export const notInTrash = (id: string): Refusal =>
  refused('not_found', `the trash has no entry ${id}; it was restored, or has been deleted for good`);

/** The sets that hold the entry's data, without its project files. */
export const ownSets = ({ sets, volumes }: Trashed): DataSetId[] =>
  ([...new Set([...sets.keys(), ...volumes.keys()])] as DataSetId[]).filter((id) => !isSeedSet(id));

/** Those of the entry's names under which the cluster has other data now. */
export const takenSets = (state: ClusterState, entry: Trashed): DataSetId[] =>
  entry.kind === 'backups'
    ? []
    : ownSets(entry).filter((id) => state.dataSets.has(id) || replicatedVolumes.get(state, id) !== undefined);

/** The tasks that have to be removed before the entry can come back. */
export function successorsOf(state: ClusterState, entry: Trashed): TaskRecord[] {
  const { kind, name, isPartial } = entry;
  if (kind === 'stack') return stackTasks(state, name);
  // A task that was scaled down has no use for the data of its former replicas.
  const isInTheWay = kind === 'task' && (!isPartial || ownSets(entry).some((id) => ownerOf(state, id) !== undefined));
  return isInTheWay ? [taskNamed(state, name) ?? []].flat() : [];
}

/** For reading: the records with the entry's data and records in place, and without the tasks that have its name now. */
export function withEntry(present: ClusterState, entry: Trashed): ClusterState {
  const tables = new Map(present.tables);
  // A stack that kept some of its data has kept its records too.
  for (const [key, value] of entry.isPartial ? [] : entry.records) {
    const { prefix, id } = splitKey(key);
    if (tables.get(prefix) === present.tables.get(prefix)) tables.set(prefix, new Map(present.tables.get(prefix)));
    tables.get(prefix)?.set(id, value);
  }
  const dataSets = new Map([...present.dataSets, ...entry.sets.values().map((set) => [set.id, set] as const)]);
  return { ...withoutSuccessors(present, entry), tables, dataSets };
}

function withoutSuccessors(present: ClusterState, entry: Trashed): ClusterState {
  const state = { ...present, tasks: new Map(present.tasks), taskNames: new Map(present.taskNames) };
  for (const { id, spec } of successorsOf(present, entry)) {
    state.tasks.delete(id);
    state.taskNames.delete(spec.name);
  }
  return state;
}

/** Why the entry could not come back, even once its successors are removed. */
export function restoreRefusal(present: ClusterState, entry: Trashed): Refusal | undefined {
  if (entry.kind === 'backups') return backupsRefusal(present, entry);
  if (entry.kind === 'secret' || entry.kind === 'config') return secretRefusal(present, entry.kind, entry);
  const volumes = new Map(replicatedVolumes.all(present));
  for (const id of ownSets(entry)) volumes.delete(id);
  const tables = new Map(present.tables).set(replicatedVolumes.prefix, volumes);
  const state = { ...withoutSuccessors(present, entry), tables };
  const specs = [...entry.specs.values()];
  const names = [...entry.specs.keys(), ...ownSets(entry).map((id) => partsOfDataSet(id).taskName)];
  const taken = names.find((name) => state.taskNames.has(name));
  if (taken !== undefined && !(entry.kind === 'task' && entry.isPartial))
    return refused('name_in_use', `a task called ${taken} exists outside stack ${entry.name}; remove it first`);
  const missing = specs
    .flatMap(referencesOf)
    .find(
      ({ kind, source }) =>
        !hasSecret(state, kind, source) && !entry.records.has(`${SECRET_TABLES[kind].prefix}/${source}`),
    );
  if (missing !== undefined)
    return refused(
      'refused',
      `it needs the ${missing.kind} ${missing.source}, which was removed; create that again first`,
    );
  const counts = [
    ['tasks', state.tasks.size + specs.length, LIMITS.tasks],
    ['remembered submissions', state.verdicts.size + specs.length, LIMITS.rememberedSubmissions],
    [
      'data sets',
      state.dataSets.size + entry.sets.size + specs.reduce((n, one) => n + one.replicas, 0),
      LIMITS.dataSets,
    ],
  ] as const;
  const exceeded = counts.find(([, count, limit]) => count > limit);
  if (exceeded !== undefined) return refused('limit', `the limit of ${exceeded[2]} ${exceeded[0]} would be exceeded`);
  return checkFeatures(
    state,
    specs.map((spec) => ({ action: 'create', spec, changed: [] })),
  );
}

export const restoreFromTrash = defineCommand({
  name: 'trash.restore',
  schema: Closed({ id: TrashId }),
  begins: (state, { id }) => {
    const entry = trashEntries.get(state, id);
    return entry?.kind === 'stack' ? { kind: 'rollout', stack: entry.name } : undefined;
  },
  apply: (change, { id }) => {
    const { state, by, at, index } = change;
    const entry = findTrashed(state, id);
    if (entry === undefined) return notInTrash(id);
    if (successorsOf(state, entry).length > 0)
      return refused('stale', `${entry.name} was started again meanwhile; try again`);
    const refusal = restoreRefusal(state, entry);
    if (refusal !== undefined) return refusal;
    deleteTrashEntries(change, [id]);
    displaceData(change, entry);
    if (entry.kind === 'secret' || entry.kind === 'config') displaceSecret(change, entry.kind, entry.name);
    if (entry.kind === 'backups') putBackups(change, entry);
    else putData(change, entry);
    putRecords(change, entry);
    const [nonce, expiresAt] = [`trash.${index}`, wallMs(at + 1)];
    for (const spec of entry.specs.values()) {
      const submission = { id: submissionId(spec, nonce, expiresAt), spec, nonce, expiresAt, from: by };
      taskSubmit({ ...change, isChecked: true }, { type: 'task.submit', by, at, submission });
    }
    addEvent(change, 'trash.restored', entry.name, `${entry.kind} ${entry.name} restored from the trash`);
    return OK;
  },
});

/** Data that removed tasks have left under the entry's names goes to a new entry. */
function displaceData(change: Change, entry: Trashed): void {
  const taken = takenSets(change.state, entry);
  if (taken.length === 0) return;
  const displacing = { ...change };
  const isPartial = entry.kind === 'stack' || entry.isPartial;
  openTrash(displacing, { kind: entry.kind, name: entry.name, ...(isPartial && { isPartial }) }, []);
  for (const id of taken) {
    const set = change.state.dataSets.get(id);
    if (set !== undefined) deleteDataSet(displacing, set);
    discardVolume(displacing, id);
  }
}

function putData(change: Change, { sets, volumes }: Trashed): void {
  const { state } = change;
  for (const set of sets.values())
    if ((hasBackups(set) || set.watch !== undefined) && !state.dataSets.has(set.id)) putDataSet(change, set);
  for (const [set, volume] of volumes) {
    // Its machines have left the cluster since, so the task can only start from a backup.
    const isLost =
      !volume.inSync.some((node) => state.peers.has(node)) && hasBackups(state.dataSets.get(set as DataSetId));
    if (isLost) discardCopies(change, volume.id);
    else replicatedVolumes.put(change, set, volume);
  }
}

/** A record that exists again stays as it is, except that a stack's record must name all of its data. */
function putRecords(change: Change, { records, name }: Trashed): void {
  const { state, puts } = change;
  const [present, former] = [
    stacks.get(state, name),
    records.get(`${stacks.prefix}/${name}`) as StackRecord | undefined,
  ];
  for (const [key, value] of records) {
    const { prefix, id } = splitKey(key);
    if (!state.catalog.records.get(prefix)?.check(value).ok || tableOf(state, prefix).has(id)) continue;
    tableOf(state, prefix).set(id, value);
    puts.set(key, value);
  }
  if (present === undefined || former === undefined) return;
  const dataOwners = [...new Set([...present.dataOwners, ...former.dataOwners])].slice(-STACK_LIMITS.dataOwners);
  stacks.put(change, name, { ...former, revision: Math.max(present.revision, former.revision), dataOwners });
}

/** Gives the present data of that name one backup from the trash, as a branch. The entry stays as it is. */
export const recallBackup = defineCommand({
  name: 'trash.recall',
  schema: Closed({ id: TrashId, set: DataSetIdSchema, root: ChunkIdSchema }),
  apply: (change, { id, set, root }) => {
    const { state } = change;
    const found = backupOf(trashedData.get(state, `${id}/${set}`), root);
    if (found === undefined) return notInTrash(id);
    const task = taskNamed(state, partsOfDataSet(set).taskName);
    const known = state.dataSets.get(set) ?? (task && { id: set, taskId: task.id, backups: [], branches: [] });
    if (known === undefined) return refused('not_found', `no task has the data ${set} now`);
    if (backupOf(known, root) !== undefined) return OK;
    const { chosen: _chosen, held: _held, ...backup } = asBackup(found);
    const added = withBranch(change, known, backup, { reason: 'taken from the trash', isUndoPoint: true });
    if ('code' in added) return added;
    putDataSet(change, added);
    addEvent(change, 'backup.branched', set, `${set}: backup ${root} was taken from the trash, as a branch`);
    return OK;
  },
});

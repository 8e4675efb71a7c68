import { ownerOf } from '#core/state/apply-data.ts';
import { backupPin } from '#core/state/apply-retention.ts';
import { putDataSet } from '#core/state/change.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { type BackupRecord, backupOf, type ChunkId, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import type { TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { histories, type Revision, REVISIONS_KEPT, revisionSpecs } from '../model.ts';

// A task's revisions, and the backups that are kept with them.

export const revisionOf = (task: TaskRecord): number => task.update?.revision ?? 1;

export function historyOf(state: ClusterState, task: TaskRecord): Revision[] {
  const { acceptedAt: at, specVersion } = task;
  const first: Revision = {
    revision: 1,
    status: 'completed',
    message: '',
    at,
    specVersion,
    change: 'created',
    backups: [],
  };
  const stored = histories.get(state, task.id) ?? [first];
  return stored.map((one) => (one.revision === revisionOf(task) ? { ...one, ...task.update, specVersion } : one));
}

export const specOf = (state: ClusterState, task: TaskRecord, revision: number): TaskSpec | undefined =>
  revision === revisionOf(task) ? task.spec : revisionSpecs.get(state, `${task.id}.${revision}`);

/** The latest earlier revision that was rolled out completely. */
export const previousRevision = (state: ClusterState, task: TaskRecord): Revision | undefined =>
  historyOf(state, task)
    .slice(0, -1)
    .findLast(({ status }) => status === 'completed' || status === 'rolled-back');

/** Archives the current revision of `before`. The oldest one gives way, unless it is `fallback`. */
export function addRevision(change: Change, before: TaskRecord, next: Revision, fallback: number): void {
  revisionSpecs.put(change, `${before.id}.${revisionOf(before)}`, before.spec);
  const earlier = historyOf(change.state, before).map((one): Revision => {
    if (one.status === 'paused') return { ...one, status: 'failed' };
    return one.status === 'updating' || one.status === 'rolling-back' ? { ...one, status: 'superseded' } : one;
  });
  const dropped = earlier.length < REVISIONS_KEPT ? undefined : earlier.find(({ revision }) => revision !== fallback);
  if (dropped !== undefined) revisionSpecs.delete(change, `${before.id}.${dropped.revision}`);
  putHistory(change, before.id, [...earlier.filter((one) => one !== dropped), next]);
}

/** Its backups stay with the rest of the task's data. */
export function deleteHistory(change: Change, id: TaskId): void {
  for (const { revision } of histories.get(change.state, id) ?? []) revisionSpecs.delete(change, `${id}.${revision}`);
  histories.delete(change, id);
}

/** The data set that a slot writes to, if it is backed up. A group has one, its owner's. */
export function dataSetAt(spec: TaskSpec, slot: number): DataSetId | undefined {
  if (spec.group !== undefined) return dataSetOf(spec.group, 0);
  return spec.backup === undefined ? undefined : dataSetOf(spec.name, slot);
}

const allKept = (state: ClusterState): Revision['backups'] =>
  [...histories.all(state).values()].flat().flatMap(({ backups }) => backups);

/** Pins a backup as the data of a revision, in place of an earlier one of that data set. False if either is gone. */
export function keepBackup(change: Change, id: TaskId, revision: number, set: DataSetId, root: ChunkId): boolean {
  const { state, by, at } = change;
  const history = histories.get(state, id) ?? [];
  const backup = backupOf(state.dataSets.get(set), root);
  if (backup === undefined || !history.some((one) => one.revision === revision)) return false;
  // Its newest backup in the cluster can be of any age.
  if (isOffsiteOnly(ownerOf(state, set)?.task.spec)) return false;
  const owned = !backup.pinned || allKept(state).some((one) => one.set === set && one.root === root && one.owned);
  backupPin(change, { type: 'backup.pin', by, at, set, root, cause: 'update' });
  const withBackup = (one: Revision): Revision => ({
    ...one,
    backups: [...one.backups.filter((kept) => kept.set !== set), { set, root, owned }],
  });
  putHistory(
    change,
    id,
    history.map((one) => (one.revision === revision ? withBackup(one) : one)),
  );
  return true;
}

/** Keeps the newest backups of the task's own data sets with its present revision, in place of earlier ones. */
export function keepOwnBackups(change: Change, task: TaskRecord): void {
  if (task.spec.backup === undefined) return;
  histories.put(change, task.id, historyOf(change.state, task));
  for (const set of task.slots.map(({ slot }) => dataSetOf(task.spec.name, slot))) {
    const newest = newestBackup(change.state.dataSets.get(set));
    if (newest !== undefined) keepBackup(change, task.id, revisionOf(task), set, newest.root);
  }
}

/** An operator has pinned this backup too, so it outlives its revision. */
export function disownBackup(change: Change, set: DataSetId, root: ChunkId): void {
  const matches = (kept: Revision['backups'][number]): boolean => kept.set === set && kept.root === root;
  const disown = (one: Revision): Revision => ({
    ...one,
    backups: one.backups.map((kept) => (matches(kept) ? { ...kept, owned: false } : kept)),
  });
  const affected = [...histories.all(change.state)].filter(([, all]) => all.some((one) => one.backups.some(matches)));
  for (const [id, all] of affected.sort(([a], [b]) => (a < b ? -1 : 1))) histories.put(change, id, all.map(disown));
}

/** Backups that no revision refers to any more return to normal retention. */
function putHistory(change: Change, id: TaskId, history: Revision[]): void {
  const stays = new Set(history.flatMap(({ backups }) => backups));
  const before = (histories.get(change.state, id) ?? []).flatMap(({ backups }) => backups);
  histories.put(change, id, history);
  for (const { set, root } of before.filter((kept) => kept.owned && !stays.has(kept))) unpinBackup(change, set, root);
}

/** Returns a backup to normal retention, unless a revision refers to it. */
export function unpinBackup(change: Change, set: DataSetId, root: ChunkId): void {
  const known = change.state.dataSets.get(set);
  if (known === undefined || allKept(change.state).some((one) => one.set === set && one.root === root)) return;
  const unpin = <T extends BackupRecord>(backup: T): T => {
    const { pinned: _, ...rest } = backup;
    return backup.root === root ? (rest as T) : backup;
  };
  putDataSet(change, { ...known, backups: known.backups.map(unpin), branches: known.branches.map(unpin) });
}

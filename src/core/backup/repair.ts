import {
  type BackupRecord,
  type ChunkId,
  dataSetOf,
  type DataSetRecord,
  hasBackups,
  snapshotsOf,
} from '#model/backups.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { MemberView } from '../membership/types.ts';
import { trashedBackups } from '../state/trash.ts';
import type { ClusterState } from '../state/types.ts';

// Finds backups with too few holders (machines that store a copy), and those that garbage collection must keep.

export interface Repair {
  readonly root: ChunkId;
  readonly missing: number;
  /** Healthy machines that have every chunk. If empty, the backup is unavailable until one of its holders returns. */
  readonly from: readonly NodeId[];
}

/** Each snapshot once: the backups, then the branches, each newest first. */
export const backupsFirst = (set: DataSetRecord): BackupRecord[] => [
  ...set.backups.toReversed(),
  ...snapshotsOf(set).slice(set.backups.length).reverse(),
];

/**
 * The backups, then the branches, that have too few healthy copies, each newest first. `runsOn`, the machine that runs
 * the slot, does not count as a copy, because the copies insure against its loss. The wanted number is capped at the
 * number of other healthy machines.
 */
export function repairNeeded(
  set: DataSetRecord,
  healthy: ReadonlySet<NodeId>,
  copies: number,
  runsOn: NodeId | null,
): Repair[] {
  const others = healthy.size - (runsOn !== null && healthy.has(runsOn) ? 1 : 0);
  const wanted = Math.min(copies, others);
  return backupsFirst(set).flatMap(({ root, holders }) => {
    const from = holders.filter((id) => healthy.has(id));
    const missing = wanted - from.filter((id) => id !== runsOn).length;
    return missing > 0 ? [{ root, missing, from }] : [];
  });
}

/** A backup that leaves its excluded holders once `missing` more machines have it. */
export interface Relocation extends Repair {
  /** Its other holders. */
  readonly staying: readonly NodeId[];
}

/**
 * The backups and branches that an excluded machine holds, newest first. Each such holder is replaced by another machine, as far as
 * there are `allowed` ones. With fewer than two of those, nothing moves, since the data would then be on one machine.
 */
export function relocationsNeeded(
  set: DataSetRecord,
  machines: { readonly excluded: readonly NodeId[]; readonly allowed: readonly NodeId[]; isAlive(id: NodeId): boolean },
): Relocation[] {
  const { excluded, allowed, isAlive } = machines;
  if (excluded.length === 0 || allowed.length < 2) return [];
  return backupsFirst(set).flatMap(({ root, holders }) => {
    const staying = holders.filter((id) => !excluded.includes(id));
    if (staying.length === holders.length) return [];
    const counted = staying.filter((id) => allowed.includes(id));
    const wanted = Math.min(allowed.length, counted.length + holders.length - staying.length);
    return { root, missing: wanted - counted.filter(isAlive).length, from: holders.filter(isAlive), staying };
  });
}

/** A holder that has been down for less than this is not replaced, because it still has its chunks when it returns. */
const REPLACE_AFTER_MS = 10_000;

/** Whether a machine's copies still count. */
export const isPresent = (member: Pick<MemberView, 'status' | 'since'> | undefined, now: MonoMs): boolean =>
  member !== undefined &&
  (member.status === 'alive' || (member.status !== 'left' && now - member.since < REPLACE_AFTER_MS));

/** The one live holder that makes the missing copies, so that no agreement is needed: `preferred`, or else the lowest id. */
export const repairerAmong = (alive: readonly NodeId[], preferred: NodeId | null = null): NodeId | undefined =>
  alive.find((id) => id === preferred) ?? alive.toSorted()[0];

/** Those in the trash come first. */
export function backupsStoredOn(state: ClusterState, node: NodeId): BackupRecord[] {
  const sets = [...(state.dataSetsByHolder.get(node) ?? [])].flatMap((id) => state.dataSets.get(id) ?? []);
  return [...trashedBackups(state), ...sets.flatMap(snapshotsOf)].filter(({ holders }) => holders.includes(node));
}

/**
 * The roots that garbage collection must keep, with all chunks below them: every backup and branch, also in the trash,
 * and the base of every open assignment. `state` must be known to be current. The caller adds the roots that it is itself restoring or
 * about to propose.
 */
export function liveRoots(state: ClusterState): Set<ChunkId> {
  const roots = new Set(trashedBackups(state).map(({ root }) => root));
  for (const set of state.dataSets.values()) for (const { root } of [...set.backups, ...set.branches]) roots.add(root);
  for (const { taskId, slot } of state.openSlots.values()) {
    const task = state.tasks.get(taskId);
    // Its backups can all be removed only once its replicated volume has the data.
    if (task && isOffsiteOnly(task.spec) && !hasBackups(state.dataSets.get(dataSetOf(task.spec.name, slot)))) continue;
    const assigned = task?.slots[slot]?.state;
    if (assigned?.kind === 'assigned' && assigned.base !== undefined) roots.add(assigned.base.root);
  }
  return roots;
}

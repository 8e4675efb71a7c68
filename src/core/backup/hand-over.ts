import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { SlotKey } from '../lease/types.ts';
import { parseReplicaId } from '../reconcile/replica-id.ts';
import type { ReplicaId } from '../reconcile/types.ts';
import { nextBase } from '../state/apply-data.ts';
import { dataSetLocation } from '../state/data-location.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import { epochIdOf } from '../state/epoch-id.ts';
import type { ClusterState } from '../state/types.ts';
import { machineWithUnsavedData } from '../state/unsaved-data.ts';
import { type DataStamp, canReuseLocalData } from './start.ts';

// In a planned move (`migrate`, a drain), a slot with data leaves a live machine only after a hand-over: one log entry
// that holds both the final backup and `slot.release`. A stopped replica is not enough, because its final backup may
// have failed.

/** The machine that must still hand the slot over. */
export function owesHandOver(task: TaskRecord, { state: slotState }: SlotRecord): NodeId | undefined {
  if (
    task.spec.backup === undefined ||
    slotState.kind !== 'closed' ||
    slotState.move === undefined ||
    slotState.released
  )
    return undefined;
  return slotState.node;
}

interface LocalView {
  readonly self: NodeId;
  state(): ClusterState;
}

export interface OwedSlot {
  readonly set: DataSetId;
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
}

export function owedHere(view: LocalView, key: SlotKey): OwedSlot | undefined {
  const task = view.state().tasks.get(key.taskId);
  const slot = task?.slots[key.slot];
  if (task === undefined || slot === undefined) return undefined;
  const isOwed = owesHandOver(task, slot) === view.self;
  return isOwed ? { set: dataSetOf(task.spec.name, key.slot), task, slot } : undefined;
}

/** The slot to hand over now that this replica has ended. The end of an older generation's replica does not count. */
export function owedAfter(view: LocalView, replicaId: ReplicaId): OwedSlot | undefined {
  const replica = parseReplicaId(replicaId);
  const owed = replica && owedHere(view, replica);
  if (replica === undefined || owed === undefined) return undefined;
  return sameGeneration(replica.generation, owed.slot.grewFrom ?? owed.slot.generation) ? owed : undefined;
}

/** The slot of a replica that a shutdown has stopped, if it waits for this machine until its final backup is reported. */
export function unsavedAfterShutdown(
  view: LocalView & { isStoppingTasks(): boolean },
  replicaId: ReplicaId,
): OwedSlot | undefined {
  if (!isShuttingDown(view.state(), view.self) || !view.isStoppingTasks()) return undefined;
  const replica = parseReplicaId(replicaId);
  const task = replica && view.state().tasks.get(replica.taskId);
  const slot = replica && task?.slots[replica.slot];
  if (replica === undefined || task?.spec.backup === undefined || slot === undefined) return undefined;
  if (!sameGeneration(replica.generation, slot.grewFrom ?? slot.generation)) return undefined;
  const isAwaited = machineWithUnsavedData(view.state(), { task, slot }) === view.self;
  return isAwaited ? { set: dataSetOf(task.spec.name, slot.slot), task, slot } : undefined;
}

/**
 * Whether a replicated volume can be handed over without a final backup: an intact in-sync copy is on another machine
 * that is alive and stays up, so the last writes are on two disks and the backup can follow there.
 */
export function hasStayingCopy(view: LocalView, set: DataSetId, isAlive: (node: NodeId) => boolean): boolean {
  const data = dataSetLocation(view.state(), set);
  const stays = (node: NodeId): boolean => node !== view.self && isAlive(node) && !isShuttingDown(view.state(), node);
  // Otherwise an operator has chosen a backup, which a final one must not replace.
  return data.kind !== 'replicated' || data.intact.some(stays);
}

/** Whether the local data is what the slot's replica wrote, or what it would have reused had it started. */
export function isDataToHandOver(state: ClusterState, task: TaskRecord, slot: SlotRecord, stamp: DataStamp): boolean {
  const { generation, grewFrom } = slot;
  if (stamp.partial === true) return false;
  if (grewFrom !== undefined && stamp.taskId === task.id && sameGeneration(stamp.generation, grewFrom)) return true;
  const base = nextBase(state, task, slot.slot);
  const replica = { taskId: task.id, generation, ...(base === undefined ? {} : { base }) };
  return canReuseLocalData(replica, epochIdOf(state.cluster, generation.epoch), stamp);
}

import { type DataSetId, dataSetOf } from '../../model/backups.ts';
import type { NodeFacts } from '../../model/facts.ts';
import { sameGeneration } from '../../model/generation.ts';
import type { NodeId } from '../../model/ids.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import { KNOWS_HAND_OVER } from '../../model/wire.ts';
import type { SlotKey } from '../lease/types.ts';
import { parseReplicaId } from '../reconcile/replica-id.ts';
import type { ReplicaId } from '../reconcile/types.ts';
import { nextBase } from '../state/apply-data.ts';
import { epochIdOf } from '../state/epoch-id.ts';
import type { ClusterState } from '../state/types.ts';
import { type DataStamp, goesOnHere } from './start.ts';

// A slot with data leaves a living machine by plan (an operator's move, a drain) only once that machine has handed it over: its last
// backup and `slot.release` in one entry. That a copy is gone says nothing of its data: its last backup may have failed.

/** The machine that has yet to hand a slot over. Nobody has while a peer is of a version that does not know of it. */
export function owesHandOver(
  state: ClusterState,
  facts: ReadonlyMap<NodeId, NodeFacts>,
  task: TaskRecord,
  { state: held }: SlotRecord,
): NodeId | undefined {
  if (task.spec.backup === undefined || held.kind !== 'closed' || held.move === undefined || held.released)
    return undefined;
  for (const { nodeId, wireVersion } of facts.values())
    if (wireVersion < KNOWS_HAND_OVER && state.peers.has(nodeId)) return undefined;
  return held.node;
}

/** What one machine knows. */
interface Here {
  readonly self: NodeId;
  state(): ClusterState;
  facts(): ReadonlyMap<NodeId, NodeFacts>;
}

export interface OwedSlot {
  readonly set: DataSetId;
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
}

/** The slot, if this machine has yet to hand it over. */
export function owedHere(here: Here, key: SlotKey): OwedSlot | undefined {
  const task = here.state().tasks.get(key.taskId);
  const slot = task?.slots[key.slot];
  if (task === undefined || slot === undefined) return undefined;
  const isOwed = owesHandOver(here.state(), here.facts(), task, slot) === here.self;
  return isOwed ? { set: dataSetOf(task.spec.name, key.slot), task, slot } : undefined;
}

/** The slot that is to be handed over now that this copy has ended: the end of an older one says nothing of its successor. */
export function owedAfter(here: Here, copyId: ReplicaId): OwedSlot | undefined {
  const copy = parseReplicaId(copyId);
  const owed = copy && owedHere(here, copy);
  if (copy === undefined || owed === undefined) return undefined;
  return sameGeneration(copy.generation, owed.slot.grewFrom ?? owed.slot.generation) ? owed : undefined;
}

/** Whether data on the slot's machine is what its copy wrote, or would have gone on with had it begun. */
export function isToHandOver(state: ClusterState, task: TaskRecord, slot: SlotRecord, stamp: DataStamp): boolean {
  const { generation, grewFrom } = slot;
  if (stamp.partial === true) return false;
  if (grewFrom !== undefined && stamp.taskId === task.id && sameGeneration(stamp.generation, grewFrom)) return true;
  const base = nextBase(state, task, slot.slot);
  const copy = { taskId: task.id, generation, ...(base === undefined ? {} : { base }) };
  return goesOnHere(copy, epochIdOf(state.cluster, generation.epoch), stamp);
}

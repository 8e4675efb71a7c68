import { compareGeneration, type Generation, sameBase, sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import type { Orders } from '../caretaker/types.ts';
import { slotRecord, slotText } from '../lease/keys.ts';
import type { LeaseKey } from '../lease/types.ts';
import type { ReplicaId, DesiredReplica, PresentReplica } from '../reconcile/types.ts';
import { nextBase } from '../state/apply-data.ts';
import { hasLost } from '../state/provisional.ts';
import type { ClusterState } from '../state/types.ts';
import { taskAt } from '#model/task-update.ts';

// Tracks this machine's provisional replicas: those ordered, outside the log, by the caretaker of a partition without a
// majority, or found running after an agent restart. Each runs until a caretaker drops it, or the records show that it
// was adopted or has lost to another replica of its slot. A generation numbers a slot's assignments.

export interface Provisional {
  /** Applies a caretaker's orders; true if they changed anything. */
  take(state: ClusterState, orders: Orders): boolean;
  /** The provisional replicas to run, and the local ones that have lost. `current`: the records are up to date. */
  wish(
    state: ClusterState,
    present: readonly PresentReplica[],
    current: boolean,
  ): { readonly replicas: readonly DesiredReplica[]; readonly lost: ReplicaId[] };
}

/** The task, if the records still allow this provisional replica to run. */
function openTask(state: ClusterState, lease: LeaseKey): TaskRecord | undefined {
  const task = state.tasks.get(lease.taskId);
  const slot = slotRecord(state, lease);
  if (task === undefined || slot === undefined || isExclusive(task.spec) || task.desired !== 'running')
    return undefined;
  const ended = slot.state.kind === 'finished' || slot.state.kind === 'failed';
  return ended || hasLost(slot, lease.generation) ? undefined : taskAt(task, lease.slot);
}

/**
 * Whether the replica derives from a generation that the records lack. If they are current, it came from another forced
 * recovery with the same epoch number, since abandoned. Otherwise they may just be behind the caretaker's.
 */
function isForeign(state: ClusterState, lease: LeaseKey): boolean {
  const committed = slotRecord(state, lease)?.generation;
  return (
    committed !== undefined &&
    !sameBase(committed, lease.generation) &&
    compareGeneration(lease.generation, committed) > 0
  );
}

/** Whether the slot has a newer generation while the task should still run: the replica's data may be needed. */
export function isSuperseded(state: ClusterState, replica: PresentReplica): boolean {
  const slot = slotRecord(state, replica);
  const task = state.tasks.get(replica.taskId);
  return (
    slot !== undefined &&
    task?.desired === 'running' &&
    compareGeneration(slot.generation, replica.generation) > 0 &&
    !replica.lost
  );
}

/** Whether the master has adopted this replica, so that it continues here under a committed generation. */
const adoptedBy = (self: NodeId, slot: SlotRecord | undefined, generation: Generation): boolean =>
  slot?.state.kind === 'assigned' &&
  slot.state.node === self &&
  slot.state.adopted !== undefined &&
  sameGeneration(slot.state.adopted, generation);

export function createProvisional(self: NodeId): Provisional {
  const bySlot = new Map<string, LeaseKey>();
  /** Generations that a caretaker has dropped since the agent started, by slot. */
  const dropped = new Map<string, Generation>();

  const isDropped = (text: string, generation: Generation): boolean => {
    const last = dropped.get(text);
    return last !== undefined && sameGeneration(last, generation);
  };

  return {
    take(state, orders) {
      let changed = false;
      for (const { taskId, slot, generation } of orders.starts) {
        const text = slotText({ taskId, slot });
        const before = bySlot.get(text);
        if (generation.provisional === undefined || !openTask(state, { taskId, slot, generation })) continue;
        if (before !== undefined && sameGeneration(before.generation, generation)) continue;
        bySlot.set(text, { taskId, slot, generation });
        changed = true;
      }
      for (const key of orders.drops) {
        const text = slotText(key);
        if (key.generation.provisional === undefined || isDropped(text, key.generation)) continue;
        dropped.set(text, key.generation);
        const lease = bySlot.get(text);
        if (lease !== undefined && sameGeneration(lease.generation, key.generation)) bySlot.delete(text);
        changed = true;
      }
      return changed;
    },
    wish(state, present, current) {
      for (const replica of present) {
        const text = slotText(replica);
        if (replica.generation.provisional === undefined || replica.lost || isDropped(text, replica.generation))
          continue;
        if (adoptedBy(self, slotRecord(state, replica), replica.generation)) continue;
        const lease = bySlot.get(text);
        if (lease === undefined || compareGeneration(replica.generation, lease.generation) > 0)
          bySlot.set(text, { taskId: replica.taskId, slot: replica.slot, generation: replica.generation });
      }
      const replicas: DesiredReplica[] = [];
      for (const [text, lease] of bySlot) {
        const task = current && isForeign(state, lease) ? undefined : openTask(state, lease);
        if (task === undefined) bySlot.delete(text);
        else {
          const base = nextBase(state, task, lease.slot);
          replicas.push({
            taskId: lease.taskId,
            slot: lease.slot,
            generation: lease.generation,
            specVersion: task.specVersion,
            spec: task.spec,
            exclusive: false,
            isSuccessor: true,
            ...(base === undefined ? {} : { base }),
          });
        }
      }
      for (const text of dropped.keys()) if (!present.some((r) => slotText(r) === text)) dropped.delete(text);
      const lost = present
        .filter((r) => r.generation.provisional !== undefined && !r.lost)
        .filter((r) => state.tasks.get(r.taskId)?.desired === 'running')
        .filter((r) => !replicas.some((d) => slotText(d) === slotText(r) && sameGeneration(d.generation, r.generation)))
        .filter((r) => !adoptedBy(self, slotRecord(state, r), r.generation))
        .map((r) => r.replicaId);
      return { replicas, lost };
    },
  };
}

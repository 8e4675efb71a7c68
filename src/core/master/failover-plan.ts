import type { NodeId, TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import { leaseWaitMs } from '../backup/recovery-estimate.ts';
import { dataLocation } from '../state/data-location.ts';
import { slotText } from '../lease/keys.ts';
import type { Placement, PlacementRequest } from '../scheduling/types.ts';
import { jobOf } from '../state/preemption.ts';
import type { ClusterState, TaskSlot } from '../state/types.ts';
import type { ClusterView } from './cluster-view.ts';
import type { Fleet } from './fleet.ts';
import { fleetOf, placeOnCluster } from './place-on-cluster.ts';
import { claimOf, describeEviction, inPlacementOrder, mayWaitForRoom, residentsOf } from './preemption.ts';

// Simulates the master's placements after the loss of a machine, for `what-if`. Works on a copy of the reservations.

/** Each eviction costs one batch on the event loop. Slots that would need more are shown as waiting. */
const MAX_EVICTIONS = 64;

export interface Yielded extends TaskSlot {
  readonly from: NodeId;
  readonly to: TaskSlot;
}

export interface FailoverPlan {
  /** The last outcome of each lost or evicted slot, by `TASK.SLOT`. Omits the tasks of a requeued job. */
  readonly placed: ReadonlyMap<string, Placement>;
  /** The first eviction of each slot. */
  readonly yielded: readonly Yielded[];
}

const textOf = ({ task, slot }: TaskSlot): string => slotText({ taskId: task.id, slot: slot.slot });

export const requestOf = (state: ClusterState, one: TaskSlot, mayEvict = false): PlacementRequest => ({
  taskId: one.task.id,
  slot: one.slot.slot,
  avoid: new Map(),
  ...claimOf(state, one, mayEvict),
  data: dataLocation(state, one.task, { ...one.slot, state: { kind: 'pending', reason: '' } }).places,
});

/** `lost` must not contain members of groups: they follow their owners. */
export function planFailover(
  view: Pick<ClusterView, 'state' | 'facts'>,
  lost: readonly TaskSlot[],
  on: { readonly isReachable: (id: NodeId) => boolean; readonly mayEvict: boolean },
): FailoverPlan & { readonly fleet: Fleet } {
  const { state } = view;
  const fleet = fleetOf(state);
  const { evictableOn, forget } = residentsOf(state, fleet, () => false);
  const placed = new Map<string, Placement>();
  const yielded = new Map<string, Yielded>();
  // The master's order: slots that need not wait, then victims that must stop first, then slots as their leases expire.
  const hasLease = ({ task, slot }: TaskSlot): boolean => isExclusive(task.spec) && slot.state.kind !== 'pending';
  let ready = lost.filter((one) => !hasLease(one));
  const stopping: TaskSlot[] = [];
  const byLease = Map.groupBy(lost.filter(hasLease), ({ task, slot }) => leaseWaitMs(state, task, slot.slot));
  const leased = [...byLease].sort(([a], [b]) => a - b).map(([, slots]) => slots);

  function hold(text: string, node?: NodeId, task?: TaskRecord): void {
    for (const changed of [fleet.holderOf(text), node]) if (changed !== undefined) forget(changed);
    fleet.hold(text, node, task, true);
  }

  function evict(victim: TaskSlot, from: NodeId, to: TaskSlot): void {
    const { id, spec } = victim.task;
    const text = textOf(victim);
    if (!yielded.has(text)) yielded.set(text, { ...victim, from, to });
    placed.delete(text);
    hold(text);
    const requeued = jobOf(state, id)?.requeuedTasks;
    for (const taskId of requeued ?? []) hold(slotText({ taskId, slot: 0 }));
    if (requeued === undefined && spec.group === undefined)
      (isExclusive(spec) || spec.backup !== undefined ? stopping : ready).push(victim);
  }

  /** Returns whether the batch ended with an eviction. */
  function placeBatch(mayEvict: boolean): boolean {
    const batch = inPlacementOrder(state, ready);
    const requests = batch.map((one) => ({
      ...requestOf(state, one, mayEvict),
      ...(on.mayEvict && mayWaitForRoom(one) && { mustFit: {} }),
    }));
    const results = placeOnCluster(view, requests, { fleet, isReachable: on.isReachable, evictableOn });
    ready = batch.filter((one) => !results.get(textOf(one))?.ok);
    for (const [text, result] of results) {
      placed.set(text, result);
      if (result.ok) hold(text, result.node, state.tasks.get(result.request.taskId as TaskId));
    }
    for (const one of batch) {
      const result = results.get(textOf(one));
      if (!result?.ok || result.victims === undefined) continue;
      placed.set(textOf(one), { ...result, reason: describeEviction(state, result.victims) });
      for (const victim of result.victims) evict(victim, result.node, one);
      return true;
    }
    return false;
  }

  for (let evictions = 0; ;) {
    if (ready.length > 0 && placeBatch(on.mayEvict && evictions < MAX_EVICTIONS)) evictions++;
    else if (stopping.length + leased.length > 0)
      ready.push(...(stopping.length > 0 ? stopping.splice(0) : (leased.shift() ?? [])));
    else return { placed, yielded: [...yielded.values()], fleet };
  }
}

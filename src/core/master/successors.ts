import type { NodeId } from '../../model/ids.ts';
import { isExclusive } from '../../model/task-spec.ts';
import { taskAt } from '../../model/task-update.ts';
import { slotText } from '../lease/keys.ts';
import type { DesiredReplica } from '../reconcile/types.ts';
import { nextGeneration } from '../state/apply-slots.ts';
import type { ClusterState } from '../state/types.ts';
import type { ClusterView } from './cluster-view.ts';
import { requestOf } from './failover-plan.ts';
import { fleetOf, placeOnCluster } from './place-on-cluster.ts';
import { inPlacementOrder, type TaskSlot } from './preemption.ts';

// Any peer's forecast of where the master will put slots that are about to leave their machine. It needs no master, and decides nothing.

/** Whether the slot will probably get another machine. Jobs are queued again, and the members of a group follow its owner. */
export function isLeaving({ task, slot: { state } }: TaskSlot, isSilent: (node: NodeId) => boolean): boolean {
  const { job, group, onNodeLoss } = task.spec;
  if (task.desired !== 'running' || job !== undefined || group !== undefined) return false;
  if (state.kind !== 'assigned') return state.kind === 'closed';
  return state.move !== undefined || (isSilent(state.node) && onNodeLoss !== 'wait');
}

/** The replica that the slot's next assignment will ask for. */
export function successorOf(state: ClusterState, { task, slot }: TaskSlot): DesiredReplica {
  const { spec, specVersion } = taskAt(task, slot.slot);
  const generation = nextGeneration(state, slot);
  return { taskId: task.id, slot: slot.slot, generation, specVersion, spec, exclusive: isExclusive(task.spec) };
}

/** Those of the leaving slots that placement would give to `node`, most important first. */
export function placedOn(view: ClusterView, leaving: readonly TaskSlot[], node: NodeId): TaskSlot[] {
  const ordered = inPlacementOrder(view.state, leaving);
  const requests = ordered.map((one) => {
    const { state } = one.slot;
    const target = 'move' in state && state.move && { to: state.move.to, from: state.node, must: false };
    return { ...requestOf(view.state, one), ...(target && { target }) };
  });
  const placed = placeOnCluster(view, requests, { fleet: fleetOf(view.state), isReachable: view.isAlive });
  return ordered.filter(({ task, slot }) => {
    const placement = placed.get(slotText({ taskId: task.id, slot: slot.slot }));
    return placement?.ok === true && placement.node === node;
  });
}

import type { ClusterView } from '../core/master/cluster-view.ts';
import type { TaskSlot } from '../core/master/preemption.ts';
import { isLeaving, placedOn, successorOf } from '../core/master/successors.ts';
import type { MemberStatus } from '../core/membership/types.ts';
import type { PeerNotice } from '../core/peer/types.ts';
import { formatReplicaId } from '../core/reconcile/replica-id.ts';
import type { DesiredReplica, ReplicaId } from '../core/reconcile/types.ts';
import { sameGeneration } from '../model/generation.ts';
import type { MonoMs, NodeId, TaskId } from '../model/ids.ts';
import { taskAt } from '../model/task-update.ts';
import type { Clock } from '../ports/clock.ts';

/** Replicas that one machine prepares at a time. */
export const MAX_EXPECTED = 4;
/** Slots whose next machine is worked out at a time, since every peer does so on its event loop. */
const MAX_FORECASTS = 32;
export const EXPECTED_MS = 30_000;
/** After a preparation in vain, a mere suspicion starts none for this long: a busy cluster must not get busier. */
export const DISTRUST_MS = 60_000;

export interface ExpectationDeps {
  readonly self: NodeId;
  readonly clock: Pick<Clock, 'mono' | 'at'>;
  readonly view: () => ClusterView;
  readonly statusOf: (node: NodeId) => MemberStatus | undefined;
  /** See `FeatureService.onExpected`. */
  readonly onExpected: (replica: DesiredReplica, signal: AbortSignal) => void;
}

interface Forecast {
  readonly replica: DesiredReplica;
  /** Absent if it is not prepared here. */
  readonly preparation?: AbortController;
}

/** Tells which replicas this machine will probably be assigned soon. Call the result with every notice. */
export function expectReplicas(deps: ExpectationDeps): (notice: PeerNotice) => void {
  const { self, clock, statusOf } = deps;
  const forecasts = new Map<ReplicaId, Forecast>();
  let distrustUntil = 0;
  const isSilent = (node: NodeId): boolean =>
    statusOf(node) === 'dead' || (statusOf(node) === 'suspect' && clock.mono() >= distrustUntil);

  function review({ state }: ClusterView): void {
    for (const [id, { replica, preparation }] of forecasts) {
      const task = state.tasks.get(replica.taskId);
      const slot = task?.slots[replica.slot];
      if (task !== undefined && slot !== undefined) {
        if (isLeaving({ task, slot }, isSilent) && formatReplicaId(successorOf(state, { task, slot })) === id) continue;
        const isOurs = slot.state.kind === 'assigned' && slot.state.node === self && task.desired === 'running';
        const isSame = sameGeneration(slot.generation, replica.generation);
        if (isOurs && isSame && taskAt(task, slot.slot).specVersion === replica.specVersion) {
          // Its start takes the preparation over, and the time limit still applies.
          forecasts.delete(id);
          continue;
        }
      }
      forecasts.delete(id);
      if (preparation !== undefined) distrustUntil = clock.mono() + DISTRUST_MS;
      preparation?.abort();
    }
  }

  function forecast(view: ClusterView, tasks: Iterable<TaskId>): void {
    const { state } = view;
    const idOf = (one: TaskSlot): ReplicaId => formatReplicaId(successorOf(state, one));
    const leaving = [...tasks]
      .flatMap((id) => state.tasks.get(id) ?? [])
      .flatMap((task) => task.slots.map((slot) => ({ task, slot })))
      .filter((one) => isLeaving(one, isSilent) && !forecasts.has(idOf(one)))
      .slice(0, Math.max(0, MAX_FORECASTS - forecasts.size));
    if (leaving.length === 0) return;
    for (const one of leaving) forecasts.set(idOf(one), { replica: successorOf(state, one) });
    const prepared = [...forecasts.values()].filter(({ preparation }) => preparation?.signal.aborted === false);
    for (const one of placedOn(view, leaving, self).slice(0, MAX_EXPECTED - prepared.length)) {
      const [replica, preparation] = [successorOf(state, one), new AbortController()];
      forecasts.set(idOf(one), { replica, preparation });
      clock.at((clock.mono() + EXPECTED_MS) as MonoMs, () => preparation.abort());
      deps.onExpected(replica, preparation.signal);
    }
  }

  return (notice) => {
    if (notice.type !== 'member' && notice.type !== 'tasks-changed') return;
    const view = deps.view();
    review(view);
    if (notice.type === 'tasks-changed') forecast(view, notice.tasks);
    else if (isSilent(notice.change.id)) {
      const slots = view.state.assignments.get(notice.change.id)?.values() ?? [];
      forecast(view, new Set(Array.from(slots, ({ taskId }) => taskId)));
    }
  };
}

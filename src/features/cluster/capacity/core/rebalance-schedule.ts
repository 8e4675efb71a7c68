import { replicaOf } from '#core/master/slots.ts';
import type { ControllerContext, ControllerStep, LeaderController } from '#core/peer/controllers.ts';
import { hasQueuedStarts } from '#core/starts/start-times.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { monoMs, type NodeId } from '#model/ids.ts';
import { Closed, Null } from '#model/record-schemas.ts';
import { tryNextFiring } from '#features/compute/jobs/core.ts';
import { RebalanceSchedule } from '../model.ts';
import { type PlannedMove, planRebalance } from './rebalance.ts';
import { conflictOf, listOperations } from '#core/state/operations.ts';

// Rebalances during a recurring time window, one move at a time.

const KEY = 'latest';
const POLL_MS = 5000;
/** While there is nothing to move. The wall clock may also jump. */
const IDLE_MS = 60_000;
/** Only the first move of a plan is made, but the later ones decide which that is. */
const LOOK_AHEAD = 20;

export const rebalanceSchedules = defineRecord({ prefix: 'rebalance-schedule', schema: RebalanceSchedule });
export const rebalanceSchedule = (state: ClusterState) => rebalanceSchedules.get(state, KEY);

export const setRebalanceSchedule = defineCommand({
  name: 'rebalance.schedule',
  schema: Closed({ schedule: Null(RebalanceSchedule) }),
  apply(change, { schedule }) {
    if (schedule === null) rebalanceSchedules.delete(change, KEY);
    else rebalanceSchedules.put(change, KEY, schedule);
    return OK;
  },
});

/** The start of the window that is open now, or else of the next. Null also if this machine does not know the time zone. */
export const windowStart = (schedule: RebalanceSchedule, wall: number): number | null =>
  tryNextFiring(schedule, wall - schedule.windowMs) ?? null;

/** No failover, drain, reboot or other move is under way. */
function isCalm(ctx: ControllerContext): boolean {
  const { peers, assignments } = ctx.state;
  const isSettled = [...peers.values()].every(({ nodeId, maintenance, availability }) => {
    const isStaying = ctx.isAlive(nodeId) && availability === 'active' && maintenance === undefined;
    return ctx.condition(nodeId).kind !== 'unsure' && (isStaying || !assignments.get(nodeId)?.size);
  });
  const isMoving = listOperations(ctx.state).some(({ kind }) => kind === 'move');
  return isSettled && !isMoving && !hasQueuedStarts(ctx);
}

function createStep(): ControllerStep {
  let dueAt = 0;
  /** Until its replica is healthy, nothing else moves in that window. */
  let last: PlannedMove | undefined;
  /** The moves of the open window, in which no replica moves twice. */
  let earlier: PlannedMove[] = [];

  function decide(
    ctx: ControllerContext,
    schedule: RebalanceSchedule | undefined,
  ): { move?: PlannedMove; to?: NodeId } {
    const task = last && ctx.state.tasks.get(last.task.id);
    const slot = task?.desired === 'running' ? task.slots[last?.slot ?? 0] : undefined;
    const assigned = slot?.state.kind === 'assigned' ? slot.state : undefined;
    if (schedule === undefined || (windowStart(schedule, ctx.wall) ?? Infinity) > ctx.wall) {
      const move = last;
      [last, earlier] = [undefined, []];
      // Its copy was not finished in time. A move to its own machine cancels the move.
      return move && assigned?.move?.to === move.to ? { move, to: assigned.node } : {};
    }
    const replica = task && slot && assigned && replicaOf(ctx.facts.get(assigned.node), task, slot);
    const isHealthy = replica?.state === 'running' && ['none', 'healthy'].includes(replica.health);
    if ((slot !== undefined && !isHealthy) || !isCalm(ctx)) return {};
    const [next] = planRebalance(ctx, { copyData: schedule.copyData, maxMoves: LOOK_AHEAD, earlier });
    if (next && conflictOf(ctx.state, { kind: 'move', tasks: [next.task.id] })) return {};
    last = next;
    if (last) earlier.push(last);
    return last ? { move: last, to: last.to } : {};
  }

  return (ctx, now) => {
    if (now < dueAt) return { wakeAt: monoMs(dueAt) };
    const schedule = rebalanceSchedule(ctx.state);
    const { move, to } = decide(ctx, schedule);
    const opensInMs = ((schedule && windowStart(schedule, ctx.wall)) ?? 0) - ctx.wall;
    dueAt = now + (last ? POLL_MS : Math.min(IDLE_MS, opensInMs > 0 ? opensInMs : IDLE_MS));
    const commands =
      move && to
        ? [{ type: 'slot.move', by: ctx.self, at: ctx.wall, taskId: move.task.id, slot: move.slot, to } as const]
        : [];
    return { commands, wakeAt: monoMs(dueAt) };
  };
}

export const rebalanceController: LeaderController = {
  name: 'rebalance',
  isActive: (state) => rebalanceSchedule(state) !== undefined,
  create: createStep,
};

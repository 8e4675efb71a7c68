import { slotText } from '#core/lease/keys.ts';
import { whatIf } from '#core/master/what-if.ts';
import { lacksRoom } from '#core/scheduling/room.ts';
import { PLACES_PER_STACK } from '#core/starts/start-order.ts';
import { isQueued, queueTimes } from '#core/starts/start-times.ts';
import { peerName } from '#core/state/peer-name.ts';
import { overloadLeaseMs, restartLeases } from '#core/state/restart-leases.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskFields, ViewHook } from '#services/api/feature-views.ts';
import { whatIfView } from '#services/api/task-data.ts';

// Adds to listings what a task's own record cannot tell: how long it takes when many tasks start on one machine.

/** Each machine's failover costs a pass over all tasks, on the event loop. An answer has at most this many steps of those passes. */
const MAX_STEPS = 10_000;

/** By `TASK.SLOT`. Infinite for a slot that would wait for room. */
type Times = ReadonlyMap<string, number>;

/** Each machine is worked out once for an answer, and only if one of its tasks is shown. */
function timesByNode(compute: (node: NodeId) => Times): (task: TaskRecord) => number {
  const known = new Map<NodeId, Times>();
  const timeOf = (node: NodeId, slot: string): number =>
    (known.get(node) ?? known.set(node, compute(node)).get(node))?.get(slot) ?? 0;
  return ({ id: taskId, slots }) =>
    Math.max(
      0,
      ...slots.map(({ slot, state }) =>
        state.kind === 'assigned' ? timeOf(state.node, slotText({ taskId, slot })) : 0,
      ),
    );
}

function startFields(driver: PeerDriver): TaskFields {
  const { peer } = driver;
  const [state, facts] = [peer.state(), peer.facts()];
  let steps = 0;
  const backIn = timesByNode((node) => {
    const here = [...(state.assignments.get(node)?.values() ?? [])].map(({ taskId }) => state.tasks.get(taskId));
    const isPlain = here.length <= PLACES_PER_STACK && !here.some((task) => task?.startCpuMs || task?.need);
    if (isPlain || steps >= MAX_STEPS) return new Map();
    steps += state.tasks.size;
    const { losses } = whatIf(whatIfView(driver), node);
    // A stack is not back if one of its tasks has nowhere to go.
    const stuck = new Set(
      losses.flatMap(({ task, to }) => (to === null && task.spec.mode !== 'global' && task.spec.stack) || []),
    );
    const waiting = new Set(losses.flatMap((loss) => (lacksRoom(loss) ? loss.task.spec.name : [])));
    return new Map(
      losses.map(({ task: { id: taskId, spec }, slot, to, crowdedMs = 0 }) => {
        const waits = to === null && waiting.has(spec.group ?? spec.name);
        return [slotText({ taskId, slot }), waits ? Infinity : stuck.has(spec.stack ?? '') ? 0 : crowdedMs];
      }),
    );
  });
  const readyIn = timesByNode((node) => {
    const queued = new Set(facts.get(node)?.copies.filter(isQueued).map(slotText));
    return new Map(queued.size === 0 ? [] : [...queueTimes(state, facts, node)].filter(([slot]) => queued.has(slot)));
  });
  return (task) => {
    if (task.spec.job !== undefined) return {};
    const [backInMs, readyInMs] = [backIn(task), readyIn(task)];
    const afterLoss = backInMs === Infinity ? { lacksRoom: true } : backInMs > 0 && { backInMs };
    return { ...afterLoss, ...(readyInMs > 0 && { readyInMs }) };
  };
}

export const startViews = (driver: PeerDriver): ViewHook => ({
  taskFields: (isQuick) => (isQuick ? undefined : startFields(driver)),
  problemFields() {
    const state = driver.peer.state();
    const overloaded = [...new Set([...restartLeases.all(state).values()].map(({ node }) => node))]
      .map((node) => ({ node: peerName(state, node), leaseMs: overloadLeaseMs(state, node) }))
      .filter(({ leaseMs }) => leaseMs > 0)
      .sort((a, b) => a.node.localeCompare(b.node));
    return overloaded.length > 0 ? { overloaded } : {};
  },
});

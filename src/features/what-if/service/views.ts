import { slotText } from '../../../core/lease/keys.ts';
import { whatIf } from '../../../core/master/what-if.ts';
import { PLACES_PER_STACK } from '../../../core/starts/start-order.ts';
import { isQueued, queueTimes } from '../../../core/starts/start-times.ts';
import { peerName } from '../../../core/state/peer-name.ts';
import { overloadLeaseMs, restartLeases } from '../../../core/state/restart-leases.ts';
import type { PeerDriver } from '../../../driver/peer-driver.ts';
import type { NodeId } from '../../../model/ids.ts';
import type { TaskRecord } from '../../../model/records.ts';
import type { TaskFields, ViewHook } from '../../../services/api/feature-views.ts';
import { whatIfView } from '../../../services/api/task-data.ts';

// Adds to listings what a task's own record cannot tell: how long it takes when many tasks start on one machine.

/** By `TASK.SLOT`. */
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
  const backIn = timesByNode((node) => {
    const here = [...(state.assignments.get(node)?.values() ?? [])];
    if (here.length <= PLACES_PER_STACK && !here.some(({ taskId }) => state.tasks.get(taskId)?.startCpuMs))
      return new Map();
    const { losses } = whatIf(whatIfView(driver), node);
    // A stack is not back if one of its tasks has nowhere to go.
    const stuck = new Set(
      losses.flatMap(({ task, to }) => (to === null && task.spec.mode !== 'global' && task.spec.stack) || []),
    );
    const back = losses.filter(({ task }) => !stuck.has(task.spec.stack ?? ''));
    return new Map(back.map(({ task, slot, crowdedMs = 0 }) => [slotText({ taskId: task.id, slot }), crowdedMs]));
  });
  const readyIn = timesByNode((node) => {
    const queued = new Set(facts.get(node)?.copies.filter(isQueued).map(slotText));
    return new Map(queued.size === 0 ? [] : [...queueTimes(state, facts, node)].filter(([slot]) => queued.has(slot)));
  });
  return (task) => {
    if (task.spec.job !== undefined) return {};
    const [backInMs, readyInMs] = [backIn(task), readyIn(task)];
    return { ...(backInMs > 0 && { backInMs }), ...(readyInMs > 0 && { readyInMs }) };
  };
}

export const startViews = (driver: PeerDriver): ViewHook => ({
  taskFields: () => startFields(driver),
  problemFields() {
    const state = driver.peer.state();
    const overloaded = [...new Set([...restartLeases.all(state).values()].map(({ node }) => node))]
      .map((node) => ({ node: peerName(state, node), leaseMs: overloadLeaseMs(state, node) }))
      .filter(({ leaseMs }) => leaseMs > 0)
      .sort((a, b) => a.node.localeCompare(b.node));
    return overloaded.length > 0 ? { overloaded } : {};
  },
});

import type { ClusterView } from '#core/master/cluster-view.ts';
import { fleetOf, placeable } from '#core/master/place-on-cluster.ts';
import { runningOn } from '#core/master/what-if.ts';
import { neededOn, roomLeftOn, roomOf } from '#core/scheduling/room.ts';
import type { Candidate } from '#core/scheduling/types.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { peerName } from '#core/state/peer-name.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { TaskSlot } from '#core/state/types.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { NO_NEED, needOfTasks } from '#model/needs.ts';
import { reserved } from '#model/reservations.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { CapacityView, Shortfall } from '../model.ts';
import { countWaiting, loadOf, MAX_MOVES, planRebalance } from './rebalance.ts';
import { shortfallOf } from './shortfall.ts';

/** Each costs a pass over all tasks. Those with the largest needs go first, and the rest are reported as unknown. */
const MAX_EXAMINED = 32;
/** The difference in load between the busiest and the idlest machine from which a rebalance is worth its restarts. */
const LOPSIDED_AT = 0.25;

/** Runs that end and test stacks are not measured, and a task that only holds volumes uses nothing. */
export const isMeasurable = (spec: TaskSpec): boolean =>
  !spec.job && !spec.oneOff && !spec.volumesOnly && !isInTestStack(spec);

function describeLoad(machine: Candidate): string {
  const { name, used } = machine;
  if (used.replicas === 0) return `${name} runs nothing`;
  const memory = `${formatBytes(neededOn(machine).memoryBytes)} of ${formatBytes(roomOf(machine).memoryBytes)}`;
  return `${name} runs ${used.replicas} ${used.replicas === 1 ? 'replica' : 'replicas'} in ${memory}`;
}

/** Without the nominal share of each replica, which spreads new tasks but is no reason to restart idle ones. */
const neededShare = (machine: Candidate): number => loadOf(machine, NO_NEED, -machine.used.replicas);

function imbalanceOf(view: ClusterView, machines: readonly Candidate[]): CapacityView['lopsided'] {
  const byLoad = machines.toSorted((a, b) => neededShare(a) - neededShare(b));
  const [idlest, busiest] = [byLoad[0], byLoad.at(-1)];
  const waiting = countWaiting(view, fleetOf(view.state));
  if (!idlest || !busiest) return undefined;
  // While a machine is away, moves would restart tasks for a balance that its return changes again.
  const isWhole = [...view.state.peers.keys()].every(view.isAlive);
  if (waiting.length === 0 && (!isWhole || neededShare(busiest) - neededShare(idlest) < LOPSIDED_AT)) return undefined;
  const moves = planRebalance(view, { copyData: true, maxMoves: waiting.length === 0 ? 1 : MAX_MOVES });
  if (moves.length === 0) return undefined;
  const helped = waiting.find(({ node }) => moves.some(({ from }) => from === node));
  const flag = replicatedVolumes.all(view.state).size > 0 ? ' --copy-data' : '';
  return {
    problem: helped
      ? `${helped.task.spec.name} waits for room on ${peerName(view.state, helped.node)}, which has its volumes`
      : `${describeLoad(busiest)}, and ${describeLoad(idlest)}`,
    remedy: `task-org cluster rebalance${flag}`,
  };
}

/** Whether it has room after the loss of `node` depends on where its volume's copy will be. */
function awaitsCopy({ state, isAlive }: ClusterView, node: NodeId, { task, slot }: TaskSlot): boolean {
  const data = dataLocation(state, task, slot);
  return data.kind === 'replicated' && !data.intact.some((one) => one !== node && isAlive(one));
}

/** Yields after each machine that it examines, so that the caller can let other work run. */
export function* reportCapacity(view: ClusterView): Generator<void, CapacityView, void> {
  const { state } = view;
  const { candidates } = placeable(view, { fleet: fleetOf(state), isReachable: view.isAlive });
  const machines = candidates
    .map((machine) => ({ name: machine.name, room: roomOf(machine), needed: neededOn(machine) }))
    .sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
  const running = [...state.assignments.keys()].filter(view.isAlive).map((node) => {
    const tasks = runningOn(state, node).map(({ task }) => task);
    return { node, tasks, need: needOfTasks(tasks) };
  });
  const unknown = new Set([
    ...candidates.flatMap(({ name, room }) => (room ? [] : name)),
    ...running.flatMap(({ tasks }) =>
      tasks.flatMap(({ spec, need }) =>
        need || reserved(spec).memoryBytes > 0 || !isMeasurable(spec) ? [] : spec.name,
      ),
    ),
  ]);
  const left = candidates.map((machine) => ({ id: machine.id, ...roomLeftOn(machine) }));
  const inDoubt = running
    .filter(({ node, need }) =>
      left.some(({ id, memoryBytes, cpus }) => id !== node && (need.memoryBytes > memoryBytes || need.cpus > cpus)),
    )
    .sort((a, b) => b.need.memoryBytes - a.need.memoryBytes);
  const lopsided = imbalanceOf(view, candidates);
  const shortfalls: Shortfall[] = [];
  for (const { node } of inDoubt.splice(0, MAX_EXAMINED)) {
    yield;
    const found = shortfallOf(view, node);
    if (found !== undefined) shortfalls.push(found);
    for (const one of runningOn(state, node)) if (awaitsCopy(view, node, one)) unknown.add(one.task.spec.name);
  }
  for (const { node } of inDoubt) unknown.add(peerName(state, node));
  return { machines, shortfalls, unknown: [...unknown].sort(), ...(lopsided && { lopsided }) };
}

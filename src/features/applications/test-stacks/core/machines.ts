import type { ClusterView } from '#core/master/cluster-view.ts';
import { fleetOf, placeable, placeOnCluster } from '#core/master/place-on-cluster.ts';
import { roomLeftOn } from '#core/scheduling/room.ts';
import type { Candidate } from '#core/scheduling/types.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { peerName } from '#core/state/peer-name.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { matchesConstraint, parseConstraint } from '#model/constraint.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { reserved } from '#model/reservations.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { machines as networked } from '#features/network/service-network/core.ts';
import { type TestStackSnapshot, testStacks } from '../model.ts';
import { localBinds } from './isolate.ts';

// Chooses the one machine that runs all tasks of a test stack.

export function hasRunOn(state: ClusterState, { name }: TaskSpec, node: NodeId): boolean {
  const task = taskNamed(state, name);
  return task?.slots.some((slot) => lastHolder(task, slot) === node) ?? false;
}

/** What the real task uses at its peaks, if that is more than it reserves. */
export const memoryOf = (state: ClusterState, spec: TaskSpec): number =>
  Math.round(taskNamed(state, spec.name)?.need?.memoryBytes ?? reserved(spec).memoryBytes);

const memoryOfAll = (specs: readonly TaskSpec[]): number =>
  specs.reduce((sum, { reservations }) => sum + (reservations?.memoryBytes ?? 0), 0);

/** The scheduler does not count test stacks, so that their room is free for real tasks. */
function memoryLeftOn(state: ClusterState, candidate: Candidate): number {
  const others = [...testStacks.all(state).values()].filter(({ node }) => node === candidate.id);
  const specs = others.flatMap(({ name }) => stackTasks(state, name)).map(({ spec }) => spec);
  return roomLeftOn(candidate).memoryBytes - memoryOfAll(specs);
}

/**
 * The machines that take tasks, best first: with the host paths of the real `specs`, within their constraints, away from the real
 * stack, with its backups, and with the most memory.
 */
export function rankMachines(
  view: ClusterView,
  specs: readonly TaskSpec[],
  snapshots: readonly TestStackSnapshot[],
): NodeId[] {
  const { state } = view;
  const { candidates } = placeable(view, { fleet: fleetOf(state), isReachable: view.isAlive });
  const constraints = specs.flatMap((spec) => spec.constraints).map(parseConstraint);
  const ranked = candidates.map((candidate) => {
    const { id } = candidate;
    const costs = [
      specs.filter((spec) => localBinds(spec).length > 0 && !hasRunOn(state, spec, id)).length,
      constraints.filter((one) => one.ok && !matchesConstraint(one.constraint, candidate)).length,
      specs.filter((spec) => hasRunOn(state, spec, id)).length,
      snapshots.reduce((sum, { holders, sizeBytes }) => sum + (holders.includes(id) ? 0 : sizeBytes), 0),
      -memoryLeftOn(state, candidate),
    ];
    return { id, costs };
  });
  const compare = (a: readonly number[], b: readonly number[]): number =>
    a.map((cost, i) => cost - (b[i] ?? 0)).find((difference) => difference !== 0) ?? 0;
  return ranked.sort((a, b) => compare(a.costs, b.costs)).map(({ id }) => id);
}

/** Why the test stack's `specs` cannot all run on this machine now, beside what is there. */
export function whyUnfit(view: ClusterView, specs: readonly TaskSpec[], node: NodeId): string | undefined {
  const { state } = view;
  if (networked.get(state, node) === undefined) return 'it is not on the service network, which isolates a test stack';
  const scope = { fleet: fleetOf(state), isReachable: view.isAlive, only: node };
  const [candidate] = placeable(view, scope).candidates;
  if (candidate === undefined) return `${peerName(state, node)} is down, drained or a witness`;
  const neededBytes = memoryOfAll(specs);
  const leftBytes = Math.max(0, memoryLeftOn(state, candidate));
  if (neededBytes > leftBytes)
    return `it has ${formatBytes(leftBytes)} of memory to spare, and the stack uses ${formatBytes(neededBytes)}`;
  const group = { id: 'test-stack', colocate: true };
  const requests = specs.map((spec) => ({ taskId: spec.name, slot: 0, spec, avoid: new Map(), group }));
  const failed = [...placeOnCluster(view, requests, scope).values()].find((one) => !one.ok);
  return failed && (failed.rejections[0]?.reason ?? failed.reason);
}

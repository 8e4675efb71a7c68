import { dataLocation, dataSetLocation } from '#core/state/data-location.ts';
import { pinnedMachines } from '#core/state/host-pins.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { parseConstraint } from '#model/constraint.ts';
import { isPerMachine, namedMachine } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { keptTieOf, machineTieOf } from '#model/machine-ties.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '../model.ts';

// A service that is tied to its machine (model/machine-ties.ts) gets a constraint for that machine and `onNodeLoss: wait`, unless its
// file places it or says `onNodeLoss: reschedule`. Pure.

export interface DocumentedTask {
  /** Only this tells a stated `onNodeLoss` from the default. */
  readonly document: Readonly<Record<string, unknown>>;
  readonly spec: TaskSpec;
}

/** A task with the members of its group, which all run on one machine. */
export const groupOf = (tasks: readonly DocumentedTask[], { group, name }: TaskSpec): TaskSpec[] =>
  tasks.map(({ spec }) => spec).filter((spec) => (spec.group ?? spec.name) === (group ?? name));

/** `platform` becomes a constraint too, but chooses no machine. */
const isPlaced = ({ constraints }: TaskSpec): boolean =>
  constraints.map(parseConstraint).some((one) => !one.ok || one.constraint.subject !== 'arch');

export const needsMachine = (tasks: readonly DocumentedTask[], { document, spec }: DocumentedTask): boolean =>
  spec.service !== undefined &&
  machineTieOf(spec) !== undefined &&
  document.onNodeLoss !== 'reschedule' &&
  !isPerMachine(spec) &&
  !groupOf(tasks, spec).some(isPlaced);

/**
 * `machineOf` gives the name of a tied service's machine, or undefined to leave the service as it is. The owner of its group waits
 * too, since the service could not follow it. `untouched`: the stack's tasks that are deployed and not among `tasks`.
 */
export function withMachines<T extends DocumentedTask>(
  tasks: readonly T[],
  machineOf: (spec: TaskSpec) => string | undefined,
  untouched: readonly TaskSpec[] = [],
): T[] {
  const changed = (task: T, fields: Partial<TaskSpec>): T => ({
    ...task,
    document: { ...task.document, ...fields },
    spec: { ...task.spec, ...fields },
  });
  const placed = tasks.map((task) => {
    const machine = needsMachine(tasks, task) ? machineOf(task.spec) : undefined;
    if (machine === undefined) return task;
    return changed(task, { constraints: [`node.name==${machine}`, ...task.spec.constraints], onNodeLoss: 'wait' });
  });
  const tied = [...placed.map(({ spec }) => spec), ...untouched].filter(keptTieOf);
  return placed.map((task) =>
    tied.some(({ group }) => group === task.spec.name) ? changed(task, { onNodeLoss: 'wait' }) : task,
  );
}

/** A one-off command has another name than its service. */
const deployedAs = (state: ClusterState, { name, stack = '', service }: TaskSpec): TaskRecord | undefined =>
  taskNamed(state, name) ??
  stackTasks(state, stack).find(({ spec }) => service !== undefined && spec.service === service);

/** Whether its host paths keep a deployed service on its machine already, so that a constraint would only restart it. */
export function isPinnedAlready(state: ClusterState, spec: TaskSpec): boolean {
  const before = taskNamed(state, spec.name)?.spec;
  return before !== undefined && namedMachine(before) === undefined && pinnedMachines(state, spec).length > 0;
}

/** The member that a group is tied to, runs on, or ran on last. A deployment does not take it away from there. */
export function presentMachine(state: ClusterState, group: readonly TaskSpec[]): NodeId | undefined {
  const deployed = group.flatMap((spec) => deployedAs(state, spec) ?? []);
  const named = deployed.flatMap(({ spec }) => (keptTieOf(spec) && namedMachine(spec)) ?? []);
  const tiedTo = [...state.peers.values()].filter(({ name }) => named.includes(name.toLowerCase()));
  return [
    ...tiedTo.map(({ nodeId }) => nodeId),
    ...deployed.flatMap(({ slots }) => slots.flatMap((slot) => ('node' in slot.state && slot.state.node) || [])),
    ...deployed.flatMap((task) => dataLocation(state, task).places?.ranLast ?? []),
  ].find((node) => state.peers.has(node));
}

/** Whether a replicated volume from an earlier deployment, if there is one, lets the task start on this machine. */
export function hasDataOn(state: ClusterState, { group, name }: TaskSpec, node: NodeId): boolean {
  const data = dataSetLocation(state, dataSetOf(group ?? name, 0));
  return data.kind !== 'replicated' || data.inSync.includes(node);
}

export const describeTie = (spec: TaskSpec, machine: string): string =>
  `${spec.service} stays on ${machine} and does not fail over, because ${machineTieOf(spec)}; to let it move, set x-task-org.onNodeLoss: reschedule`;

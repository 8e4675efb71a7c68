import { type DataSetId, dataSetOf, partsOfDataSet } from '#model/backups.ts';
import { bindsCopies, matchesConstraint, parseConstraint } from '#model/constraint.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { copyConstraintsOf } from '../state/groups.ts';
import { taskNamed } from '../state/task-named.ts';
import type { ClusterState } from '../state/types.ts';

// Which members must hold none of a task's data: witnesses, which have no data key, and those that its constraints exclude.

interface Machines {
  readonly state: ClusterState;
  readonly facts: ReadonlyMap<NodeId, NodeFacts>;
}

/** Witnesses, and the members that fail one of these constraints. Only those count that `bindsCopies` accepts. */
export function excludedBy({ state, facts }: Machines, constraints: readonly string[]): NodeId[] {
  const binding = constraints.filter(bindsCopies).map(parseConstraint);
  return [...state.peers.values()].flatMap(({ nodeId: id, name, labels, witness }) => {
    const machine = { id, name, os: '', arch: '', labels: { ...facts.get(id)?.labels, ...labels } };
    return witness || binding.some((one) => one.ok && !matchesConstraint(one.constraint, machine)) ? id : [];
  });
}

/**
 * The members that must not hold this data set. That of a removed task keeps the constraints of its last backup, and project files
 * may be wherever one of the tasks that mount them may. Any other key of a blob excludes only witnesses.
 */
export function excludedFrom(machines: Machines, key: string): NodeId[] {
  const { state } = machines;
  const set = key as DataSetId;
  const task = key.includes('.') ? taskNamed(state, partsOfDataSet(set).taskName) : undefined;
  if (task !== undefined) return excludedBy(machines, copyConstraintsOf(state, task));
  const [first = excludedBy(machines, state.dataSets.get(set)?.constraints ?? []), ...others] = [
    ...state.tasks.values(),
  ]
    .filter(({ spec }) => spec.volumes.some(({ seed }) => seed !== undefined && dataSetOf(seed, 0) === set))
    .map((user) => excludedBy(machines, copyConstraintsOf(state, user)));
  return first.filter((id) => others.every((excluded) => excluded.includes(id)));
}

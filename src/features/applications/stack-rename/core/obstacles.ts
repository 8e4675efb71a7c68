import { adoptions } from '#core/state/adoptions.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { renamedTask } from '#core/state/renamed-stacks.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { eventsOf, specsOfEvent } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetRecord, dataSetOf, hasBackups } from '#model/backups.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { foldersOf } from '#model/task-mounts.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { oneShotStarts, revisionsOf } from '#features/applications/compose/core.ts';
import { dataOwnersOf, isStackData, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { links } from '#features/applications/git/model.ts';
import { pendingChecks } from '#features/applications/test-stacks/model.ts';
import { activeUpdates } from '#features/applications/stack-updates/model.ts';
import { instances } from '#features/compute/strategies/core.ts';

// What belongs to a stack, and why it cannot be renamed. The route asks before anything stops, and the command asks again.

/** A longer name is cut, and ends with a hash of the whole. */
const MAX_TASK_NAME = 62;

/** The stack's tasks, and the removed ones whose data it keeps. Sorted. */
export function taskNamesOf(state: ClusterState, stack: string): string[] {
  const removed = dataOwnersOf(state, stack).filter((name) => !state.taskNames.has(name));
  const earlier = eventsOf(state, stack)
    .flatMap((event) => specsOfEvent(state, stack, event))
    .flatMap(({ name }) => (isStackData(state, stack, name) ? name : []));
  const present = stackTasks(state, stack).flatMap(({ spec }) => (spec.oneOff ? [] : spec.name));
  return [...new Set([...present, ...removed, ...earlier])].sort();
}

export const setsOfStack = (state: ClusterState, stack: string): DataSetRecord[] =>
  taskNamesOf(state, stack).flatMap((name) => dataSetsOf(state, name));

export const existsAsStack = (state: ClusterState, name: string): boolean =>
  stackTasks(state, name).length > 0 || stacks.get(state, name) !== undefined || revisionsOf(state, name).length > 0;

function whyNameIsTaken(state: ClusterState, from: string, to: string): string | undefined {
  if (existsAsStack(state, to) || links.get(state, to) !== undefined || adoptions.get(state, to) !== undefined)
    return `the cluster has a stack ${to}, or the files or data of one`;
  for (const name of taskNamesOf(state, from)) {
    const next = renamedTask(from, to, name);
    if (next === name) return `the name of its task ${name} does not begin with ${from}-`;
    if (Math.max(name.length, next.length) > MAX_TASK_NAME)
      return `the name of its task ${name} is, or would be, too long`;
    if (state.taskNames.has(next) || dataSetsOf(state, next).length > 0 || activeVolume(state, dataSetOf(next, 0)))
      return `the cluster has a task ${next}, or the data of one`;
  }
  return undefined;
}

function whyTaskStays(state: ClusterState, task: TaskRecord): string | undefined {
  const { name, oneOff, volumesOnly, managed } = task.spec;
  if (isInTestStack(task.spec)) return 'it is a test stack';
  if (managed) return `the cluster itself manages ${name}`;
  if (oneOff || volumesOnly) return `a one-off task uses it; remove that first, as with task-org rm ${name}`;
  if (oneShotStarts.get(state, task.id) !== undefined && !hasEnded(task))
    return `${name} would run a second time; wait until it has ended`;
  if (isOffsiteOnly(task.spec)) return `the backups of ${name} are only off-site, where they cannot be renamed`;
  const [path] = dataLocation(state, task).leftBehind;
  return path && `${name} has data in ${path} without backups; turn them on with task-org backup policy ${name}`;
}

const tasksNamedBy = (spec: TaskSpec): (string | undefined)[] => [
  spec.group,
  spec.runsWith,
  ...foldersOf(spec),
  ...(spec.dependsOn ?? []).map(({ task }) => task),
  ...(spec.links ?? []).map((link) => link.split(':')[0]),
];

function whyOthersNeedIt(state: ClusterState, from: string): string | undefined {
  const own = taskNamesOf(state, from);
  const others = [...state.tasks.values()].map(({ spec }) => spec).filter(({ stack }) => stack !== from);
  for (const spec of others.sort((a, b) => (a.name < b.name ? -1 : 1))) {
    if (spec.copyOf?.stack === from) return `its test stack ${spec.stack} is running; end that first`;
    const used = tasksNamedBy(spec).find((name) => name !== undefined && own.includes(name));
    if (used !== undefined) return `${spec.name} refers to its task ${used}; remove that use first`;
  }
  return undefined;
}

function whyBusy(state: ClusterState, from: string): string | undefined {
  const adoption = adoptions.get(state, from);
  const link = links.get(state, from);
  if (adoption !== undefined && adoption.phase !== 'adopted')
    return 'Docker has its present data, or it is being adopted';
  if (adoption?.choices?.sharedFolder !== undefined) return 'it is a folder that other stacks mount';
  if (instances.get(state, from) !== undefined) return 'it is an instance of an architecture';
  if (activeUpdates.get(state, from) !== undefined) return 'it is being updated; wait for that';
  if (pendingChecks.get(state, from) !== undefined) return 'it is being checked; wait for that';
  if (link !== undefined && link.deployed === undefined) return 'git has not deployed it yet; see task-org git ls';
  const unsaved = taskNamesOf(state, from)
    .filter((name) => !state.taskNames.has(name))
    .find((name) => activeVolume(state, dataSetOf(name, 0)) && !hasBackups(state.dataSets.get(dataSetOf(name, 0))));
  return unsaved && `the data of ${unsaved} is in no backup`;
}

export function whyNotRenamed(state: ClusterState, from: string, to: string): string | undefined {
  if (from === to) return 'it has that name already';
  return (
    stackTasks(state, from).flatMap((task) => whyTaskStays(state, task) ?? [])[0] ??
    whyBusy(state, from) ??
    whyNameIsTaken(state, from, to) ??
    whyOthersNeedIt(state, from)
  );
}

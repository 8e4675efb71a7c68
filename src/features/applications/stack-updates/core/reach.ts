import { isTunnel } from '#core/state/exposure.ts';
import type { ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { OPERATIONS_VERSION } from '#model/operations.ts';
import type { TaskRecord } from '#model/records.ts';
import { networkMode } from '#model/task-network.ts';
import { STACK_LIMITS } from '#features/applications/compose/model.ts';
import {
  databasesOf,
  describeData,
  reachableData,
  usesExternalData,
} from '#features/applications/rolling-updates/core.ts';
import { NO_DATA_ROLLBACK_VERSION } from '#features/applications/rolling-updates/model.ts';

// Which tasks wait while a stack is closed to clients, and which data outside it the stack can reach.

function withDependencies(tasks: readonly TaskRecord[], roots: readonly TaskRecord[]): Set<TaskRecord> {
  // The set grows while it is walked.
  const needed = new Set(roots);
  for (const { spec } of needed) {
    const { dependsOn = [], group, runsWith, namespaces = {} } = spec;
    const names = [...dependsOn.map(({ task }) => task), group, runsWith, ...Object.values(namespaces)];
    for (const task of tasks) if (names.includes(task.spec.name)) needed.add(task);
  }
  return needed;
}

/**
 * Holds back the tasks that no updated service depends on, since they could bring in writes from outside. A task with dependencies
 * is `delayed` until clients are admitted. Any other task may be an undeclared dependency, so it starts `offline`.
 */
export function heldBack(state: ClusterState, tasks: readonly TaskRecord[], changed: readonly string[]) {
  const early = tasks.filter((task) => !(logHasReached(state, OPERATIONS_VERSION) && isTunnel(task)));
  const updated = early.filter(({ spec }) => changed.includes(spec.name));
  const needed = withDependencies(tasks, updated);
  const started = withDependencies(tasks, [...updated, ...early.filter(({ spec }) => spec.dependsOn === undefined)]);
  const namesOf = (test: (task: TaskRecord) => boolean): string[] => tasks.filter(test).map(({ spec }) => spec.name);
  return {
    delayed: namesOf((task) => !started.has(task)),
    offline: namesOf((task) => started.has(task) && !needed.has(task)),
  };
}

/** Returns other stacks' tasks whose data `tasks` may change. An empty list means data outside the cluster; undefined means none. */
export function dataElsewhere(state: ClusterState, tasks: readonly TaskRecord[]): TaskRecord[] | undefined {
  const bridged = tasks.filter(({ spec }) => networkMode(spec) === 'bridge');
  const found = new Set(bridged.flatMap((task) => databasesOf(state, task)));
  const sorted = [...found].sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1)).slice(0, STACK_LIMITS.services);
  return sorted.length > 0 || tasks.some((task) => usesExternalData(state, task)) ? sorted : undefined;
}

/** Names the data that an update without a stop may change, such as a database that it reaches through its machine's network. */
export function whichDataIsReached(state: ClusterState, tasks: readonly TaskRecord[]): string | undefined {
  if (!logHasReached(state, NO_DATA_ROLLBACK_VERSION)) return undefined;
  const holders = tasks.map((task) => reachableData(state, task)).find((found) => found !== undefined);
  return holders && describeData(holders);
}

import { taskUpdate } from '#core/state/apply-tasks.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { OPERATIONS_VERSION } from '#model/operations.ts';
import type { TaskRecord } from '#model/records.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import type { BackupPolicy, TaskSpec } from '#model/task-spec.ts';

// A service with only its image's volumes has no backup policy. An update lends it a policy while a rollback may need the data.

const POLICY: BackupPolicy = { everyMs: 86_400_000, copies: 1, keep: 1, before: [], after: [] };

/** A member of a group and a global task cannot have a policy, and a task that declares volumes without one has opted out. */
const mayBorrow = (spec: TaskSpec): boolean =>
  spec.group === undefined && spec.mode !== 'global' && ownDataVolumes(spec).length === 0;

export const needsPolicy = (state: ClusterState, task: TaskRecord): boolean =>
  logHasReached(state, OPERATIONS_VERSION) && mayBorrow(task.spec) && dataLocation(state, task).leftBehind.length > 0;

/** For a spec that takes the place of one with a lent policy. */
export const withLentPolicy = (spec: TaskSpec, lent: readonly string[] = []): TaskSpec =>
  lent.includes(spec.name) && mayBorrow(spec) ? { backup: POLICY, ...spec } : spec;

/** A change of only the policy leaves the replicas running. */
const setSpec = (change: Change, { id }: TaskRecord, spec: TaskSpec): boolean =>
  taskUpdate({ ...change, isChecked: true }, { type: 'task.update', by: change.by, at: change.at, taskId: id, spec })
    .ok;

/** Returns the names of the tasks that were lent a policy. */
export const lendPolicies = (change: Change, tasks: readonly TaskRecord[]): string[] =>
  tasks.flatMap((task) =>
    needsPolicy(change.state, task) && setSpec(change, task, { ...task.spec, backup: POLICY }) ? task.spec.name : [],
  );

/** The spec as its user gave it. A policy that the user has set meanwhile stays. */
export function withoutLentPolicy(spec: TaskSpec, lent: readonly string[] = []): TaskSpec {
  const { backup, ...own } = spec;
  return lent.includes(spec.name) && sameValue(backup, POLICY) ? own : spec;
}

export function returnPolicies(change: Change, lent: readonly string[]): void {
  for (const task of lent.flatMap((name) => taskNamed(change.state, name) ?? [])) {
    const spec = withoutLentPolicy(task.spec, lent);
    if (spec !== task.spec) setSpec(change, task, spec);
  }
}

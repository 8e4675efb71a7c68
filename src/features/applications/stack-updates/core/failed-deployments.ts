import type { ClusterState } from '#core/state/types.ts';
import type { TaskRecord } from '#model/records.ts';
import { revisionsOf } from '#features/applications/compose/core.ts';
import { historyOf } from '#features/applications/rolling-updates/core.ts';

const isRolledBack = ({ update }: TaskRecord): boolean =>
  update?.status === 'rolling-back' || update?.status === 'rolled-back';

/**
 * The stacks whose newest files are not what runs, because a service failed on them and returned to its earlier version.
 * The next revision ends that, also one that changes no task. A failed update of a whole stack stores the earlier files again.
 */
export function failedDeployments(state: ClusterState): { stack: string; revision: number; tasks: string[] }[] {
  const byStack = Map.groupBy(state.tasks.values().filter(isRolledBack), ({ spec }) => spec.stack);
  return [...byStack].flatMap(([stack, rolledBack]) => {
    const newest = stack === undefined ? undefined : revisionsOf(state, stack)[0];
    if (newest?.files === undefined) return [];
    const tasks = rolledBack
      .filter((task) => (historyOf(state, task).at(-1)?.at ?? 0) >= newest.at)
      .map(({ spec }) => spec.name);
    return tasks.length > 0 ? { stack: newest.stack, revision: newest.revision, tasks } : [];
  });
}

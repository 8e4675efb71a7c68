import { groupOwner } from '#core/state/groups.ts';
import type { ClusterState } from '#core/state/types.ts';
import { writtenDataBinds } from '#model/host-path-backups.ts';
import { unprotectedPaths } from '#model/image-volumes.ts';
import type { TaskRecord } from '#model/records.ts';
import type { SiteLossView, SiteWhatIfView } from '#model/offsite-views.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { jobs, schedules } from '#features/compute/jobs/core.ts';
import { isFinished } from '#features/compute/jobs/model.ts';
import { coverageOf, offsiteProblems } from '#features/data/offsite/core.ts';
import { targets } from '#features/data/offsite/model.ts';

const byName = (a: { name: string }, b: { name: string }): number => (a.name < b.name ? -1 : 1);
const hasOwnData = (task: TaskRecord | undefined): boolean =>
  task !== undefined &&
  (task.spec.backup !== undefined || unprotectedPaths(task).length + writtenDataBinds(task.spec).length > 0);

/** What the off-site targets would bring back after the loss of every machine. */
export function whatIfSite(state: ClusterState, wall: number): SiteWhatIfView {
  const coverage = coverageOf(state, wall);
  const ofTasks = [...state.tasks.values()]
    .filter(({ spec }) => !isInTestStack(spec))
    .map(
      (task): SiteLossView => ({
        kind: 'task',
        name: task.spec.name,
        ...(task.spec.stack !== undefined && { stack: task.spec.stack }),
        hasData: hasOwnData(task) || hasOwnData(groupOwner(state, task.spec)),
        ...coverage.ofTask(task),
      }),
    );
  // A schedule without a time was added before the cluster could have a target.
  const ofSchedules = [...schedules.all(state)].map(
    ([name, { addedAt = 0 }]): SiteLossView => ({
      kind: 'schedule',
      name,
      hasData: false,
      ...coverage.ofSchedule(name, addedAt),
    }),
  );
  return {
    targets: [...targets.all(state).values()]
      .map(({ name, url, endpoint }) => ({ name, url, ...(endpoint && { endpoint }) }))
      .sort(byName),
    items: [...ofTasks.sort(byName), ...ofSchedules.sort(byName)],
    unfinishedJobs: [...jobs.all(state).values()].filter((job) => !isFinished(job)).length,
    problems: offsiteProblems(state, wall),
  };
}

import { exposureOf } from '#core/state/exposure.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { TaskRecord } from '#model/records.ts';
import { writesData } from '#features/applications/rolling-updates/core.ts';
import { needsPolicy } from './lent-policies.ts';
import { serviceName, servicesOf, whyDataIsUncovered } from './plan.ts';
import { dataElsewhere, heldBack, whichDataIsReached } from './reach.ts';
import { describeElsewhere } from './text.ts';

function pauseCauses(state: ClusterState, tasks: readonly TaskRecord[], updated: readonly TaskRecord[]): string[] {
  const elsewhere = dataElsewhere(state, updated);
  if (elsewhere) return [`since it may change ${describeElsewhere(elsewhere.map(({ spec }) => spec.name))}`];
  const reached = !tasks.some(writesData) && whichDataIsReached(state, updated);
  if (reached) return [`since it may change ${reached}`];
  const uncovered = whyDataIsUncovered(
    state,
    tasks.filter((task) => !needsPolicy(state, task)),
  );
  if (uncovered) return [`since ${uncovered}`];
  const { delayed } = heldBack(
    state,
    tasks,
    updated.map(({ spec }) => spec.name),
  );
  return tasks.flatMap((task) => {
    const exposure = tasks.some(writesData) && !delayed.includes(task.spec.name) && exposureOf(state, task);
    return exposure ? `since clients reach ${serviceName(task)} through ${exposure}` : [];
  });
}

/** Says why a failed update would pause, assuming that it changes every service for which `isUpdated` holds. */
export function pauseWarnings(
  state: ClusterState,
  stack: string,
  isUpdated: (task: TaskRecord) => boolean = () => true,
): string[] {
  const tasks = servicesOf(state, stack);
  const updated = tasks.filter((task) => task.spec.service !== undefined && isUpdated(task));
  return pauseCauses(state, tasks, updated).map((why) => `a failed update pauses instead of rolling back, ${why}`);
}

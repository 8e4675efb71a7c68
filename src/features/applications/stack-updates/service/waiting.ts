import { conflictOf } from '#core/state/operations.ts';
import { hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import type { ApiContext } from '#services/api/context.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { claimOf } from '../core/commands.ts';
import { isStarting, type Reports, reportOf } from '../core/health.ts';
import { servicesOf } from '../core/plan.ts';
import { dataElsewhere } from '../core/reach.ts';

export const reportsOf = ({ driver: { peer }, clock }: ApiContext): Reports =>
  peer.clusterView(clock.mono(), clock.wall());

/** After a failover, a volume's last writes reach a backup only once the new replica has mounted it. A stop before that saves nothing. */
const isTakingOverVolume = (state: ClusterState, reports: Reports, task: TaskRecord): boolean =>
  task.slots.some(
    (slot) =>
      hasUnsavedWrites(state, dataSetOf(task.spec.name, slot.slot)) &&
      reportOf(reports, task, slot)?.state !== 'running',
  ) && isStarting(reports, task);

/** Says what the update must wait for before it stops the stack. `changed` lists the services with a new image, once known. */
export function whyWaiting(api: ApiContext, stack: string, changed?: readonly TaskRecord[]): string | undefined {
  const state = api.driver.peer.state();
  const conflict = conflictOf(state, claimOf(stack, dataElsewhere(state, changed ?? servicesOf(state, stack))));
  if (conflict !== undefined) return `the ${conflict.what} is under way (${conflict.phase})`;
  const reports = reportsOf(api);
  for (const task of stackTasks(state, stack)) {
    const { name, oneOff, volumesOnly } = task.spec;
    if ((oneOff && isActive(task)) || volumesOnly) return `compose run is using ${name}`;
    const isPlaced = task.slots.every(
      ({ state }) => 'exitCode' in state || (state.kind === 'assigned' && reports.isAlive(state.node)),
    );
    if (isActive(task) && !isPlaced) return `${name} waits for a machine`;
    if (isActive(task) && isTakingOverVolume(state, reports, task))
      return `${name} is starting on its replicated volume`;
  }
  return undefined;
}

import { conflictOf } from '#core/state/operations.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import type { ApiContext } from '#services/api/context.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { claimOf } from '../core/commands.ts';
import type { Reports } from '../core/health.ts';
import { servicesOf } from '../core/plan.ts';
import { dataElsewhere } from '../core/reach.ts';

export const reportsOf = ({ driver: { peer }, clock }: ApiContext): Reports =>
  peer.clusterView(clock.mono(), clock.wall());

/** Says what the update must wait for before it stops the stack. `changed` lists the services with a new image, once known. */
export function whyWaiting(api: ApiContext, stack: string, changed?: readonly TaskRecord[]): string | undefined {
  const state = api.driver.peer.state();
  const conflict = conflictOf(state, claimOf(stack, dataElsewhere(state, changed ?? servicesOf(state, stack))));
  if (conflict !== undefined) return `the ${conflict.what} is under way (${conflict.phase})`;
  const { isAlive } = reportsOf(api);
  for (const task of stackTasks(state, stack)) {
    const { name, oneOff, volumesOnly } = task.spec;
    if ((oneOff && isActive(task)) || volumesOnly) return `compose run is using ${name}`;
    const isPlaced = task.slots.every(
      ({ state }) => 'exitCode' in state || (state.kind === 'assigned' && isAlive(state.node)),
    );
    if (isActive(task) && !isPlaced) return `${name} waits for a machine`;
  }
  return undefined;
}

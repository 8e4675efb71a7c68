import { trashContents } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import type { PlanStep } from '../core/plan.ts';

export const isInTrash = (state: ClusterState, stack: string): boolean =>
  trashContents(state).some(({ kind, name }) => kind === 'stack' && name === stack);

/** Points to the newest entry of the trash that has data of a task which this deployment starts empty. */
export function trashedDataWarnings(state: ClusterState, steps: readonly PlanStep[]): string[] {
  const empty = steps
    .filter(({ action, spec }) => action === 'create' && !state.dataSets.has(dataSetOf(spec.name, 0)))
    .map(({ spec }) => spec.name);
  for (const { id, name, sets, volumes } of empty.length === 0 ? [] : trashContents(state).reverse()) {
    const task = empty.find((one) => sets.has(dataSetOf(one, 0)) || volumes.has(dataSetOf(one, 0)));
    if (task !== undefined)
      return [`${task} starts without its deleted data, which task-org restore ${name} --trash ${id} brings back`];
  }
  return [];
}

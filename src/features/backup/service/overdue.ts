import { adoptionPhase } from '../../../core/state/adoptions.ts';
import { type DataSetId, dataSetOf, overdueAfterMs } from '../../../model/backups.ts';
import { isOffsiteOnly } from '../../../model/task-spec.ts';
import type { LastBackup } from '../../../ports/task-backups.ts';
import type { BackupContext } from './context.ts';

/**
 * The data sets whose replica has run here for too long without a completed backup. It goes by the replicas, and so also finds one
 * that the scheduler does not know of. `completed` is empty at the agent's start, so only the `observedMs` since then count.
 */
export function overdueSets(
  { peer, clock }: Pick<BackupContext, 'peer' | 'clock'>,
  completed: ReadonlyMap<DataSetId, Pick<LastBackup, 'at'>>,
  observedMs: number,
): Set<DataSetId> {
  const overdue = new Set<DataSetId>();
  for (const { taskId, slot, state, startedAt } of peer.replicas()) {
    const spec = peer.state().tasks.get(taskId)?.spec;
    if (state !== 'running' || spec?.backup === undefined) continue;
    if (isOffsiteOnly(spec) || adoptionPhase(peer.state(), spec) === 'copying') continue;
    const set = dataSetOf(spec.name, slot);
    const ageMs = clock.wall() - Math.max(completed.get(set)?.at ?? 0, startedAt ?? 0);
    if (Math.min(ageMs, observedMs) > overdueAfterMs(spec.backup.everyMs)) overdue.add(set);
  }
  return overdue;
}

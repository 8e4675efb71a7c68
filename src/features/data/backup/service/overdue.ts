import { adoptionPhase } from '#core/state/adoptions.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetId, dataSetOf, newestBackup, overdueAfterMs } from '#model/backups.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { CLOCK_TOLERANCE_MS } from '#model/machine-faults.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { LastBackup } from '#ports/task-backups.ts';
import type { BackupContext } from './context.ts';

// Judges backups by their results, so that it also finds a replica that the scheduler does not know of.

type Context = Pick<BackupContext, 'peer' | 'clock'>;

/** Undefined if the slot is not backed up in the cluster. */
function dueBackup(state: ClusterState, { taskId, slot }: { readonly taskId: TaskId; readonly slot: number }) {
  const { spec, slots } = state.tasks.get(taskId) ?? {};
  if (spec?.backup === undefined || isOffsiteOnly(spec) || adoptionPhase(state, spec) === 'copying') return undefined;
  const set = dataSetOf(spec.name, slot);
  const slotState = slots?.[slot]?.state;
  const [backupAt, assignedAt] = [
    newestBackup(state.dataSets.get(set))?.at,
    slotState?.kind === 'assigned' ? slotState.at : undefined,
  ];
  return { set, everyMs: spec.backup.everyMs, backupAt, assignedAt };
}

/** The time since the latest of these. One in the future comes from a wrong clock, and would hide every delay until then. */
function msSince(times: readonly (number | null | undefined)[], wall: number): number {
  return wall - Math.max(0, ...times.map((at) => ((at ?? 0) > wall + CLOCK_TOLERANCE_MS ? 0 : (at ?? 0))));
}

/**
 * The data sets whose replica has run here for too long without a completed backup. A run that finds no change is not recorded,
 * so an agent that has run for only `observedMs` gets one interval to find that out.
 */
export function overdueSets(
  { peer, clock, progress }: Context & Pick<BackupContext, 'progress'>,
  completed: ReadonlyMap<DataSetId, Pick<LastBackup, 'at'>>,
  observedMs: number,
): Set<DataSetId> {
  const overdue = new Set<DataSetId>();
  for (const replica of peer.replicas()) {
    const due = replica.state === 'running' ? dueBackup(peer.state(), replica) : undefined;
    if (due === undefined || observedMs <= due.everyMs + overdueAfterMs(0)) continue;
    // A start gets time for its first backup, unless the task keeps crashing or that backup turns out to be long.
    const started =
      progress?.get(due.set) && due.backupAt ? [] : [due.assignedAt, replica.restarts === 0 ? replica.startedAt : null];
    const times = [completed.get(due.set)?.at, due.backupAt, ...started];
    if (msSince(times, clock.wall()) > overdueAfterMs(due.everyMs)) overdue.add(due.set);
  }
  return overdue;
}

/** The data sets on another machine whose backups are overdue by the records, and which only that machine can vouch for. */
export function overdueByRecords({ peer, clock }: Context, node: NodeId): DataSetId[] {
  const running =
    peer
      .facts()
      .get(node)
      ?.copies.filter(({ state }) => state === 'running') ?? [];
  return running.flatMap((replica) => {
    const due = dueBackup(peer.state(), replica);
    return due && msSince([due.backupAt, due.assignedAt], clock.wall()) > overdueAfterMs(due.everyMs) ? due.set : [];
  });
}

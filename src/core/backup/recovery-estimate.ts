import { type BackupRecord, type DataSetRecord, newestBackup, partsOfDataSet } from '../../model/backups.ts';
import type { DurationMs, NodeId } from '../../model/ids.ts';
import type { ClusterState } from '../state/types.ts';

// Estimates what the loss of a slot's machine would mean: how many copies remain, and how long recovery takes.

/** Copies to keep of data whose task was removed or no longer has a backup policy. */
export const DEFAULT_COPIES = 2;

export function runsOn(state: Pick<ClusterState, 'tasks'>, { id, taskId }: DataSetRecord): NodeId | null {
  const held = state.tasks.get(taskId)?.slots[partsOfDataSet(id).slot]?.state;
  return held?.kind === 'assigned' ? held.node : null;
}

/** Counts a backup's live holders, except the replica's own machine: the copies insure against its loss. */
export const copiesHeld = (
  backup: Pick<BackupRecord, 'holders'>,
  isAlive: (id: NodeId) => boolean,
  runsOn: NodeId | null,
): number => backup.holders.filter((id) => id !== runsOn && isAlive(id)).length;

/** Time from a machine's death to the start elsewhere: detection and decision, plus lease expiry if exclusive. */
const AVAILABLE_MS = 1_000;
const EXCLUSIVE_MS = 5_000;
/** The part of EXCLUSIVE_MS that overlaps with the restore: from detecting the death until the lease expires. */
const PREFETCH_MS = 3_000;
/** Defaults for when nothing has been measured. Most disks and networks reach these rates. */
const RESTORE_BYTES_PER_MS = 100_000;
const NETWORK_BYTES_PER_MS = 50_000;
/** A smaller restore is dominated by fixed costs and says nothing about throughput. */
const MEASURABLE_BYTES = 16 * 1024 * 1024;

/** The data as the target machine sees it: none, already restored, chunks stored locally, or chunks remote. */
export type DataDistance = 'none' | 'ready' | 'held' | 'elsewhere';

export type Measured = Pick<DataSetRecord, 'verified' | 'drilled'>;

/** Restore throughput in bytes per millisecond, from the latest successful trial or drill that was large enough. */
function restoreRate({ verified, drilled }: Measured): number {
  const trials = [verified, drilled && { ...drilled, ms: drilled.restoreMs }]
    .filter((t) => t !== undefined)
    .filter((t) => t.error === '' && t.sizeBytes >= MEASURABLE_BYTES)
    .sort((a, b) => b.at - a.at);
  return trials[0] === undefined ? RESTORE_BYTES_PER_MS : trials[0].sizeBytes / Math.max(1, trials[0].ms);
}

/** Time until the replica runs elsewhere. Includes the task's own start-up time only if a drill has measured it. */
export function recoveryMs(
  exclusive: boolean,
  distance: DataDistance,
  sizeBytes: number,
  measured: Measured = {},
): DurationMs {
  const restoreMs = sizeBytes / restoreRate(measured);
  const start = measured.drilled?.error === '' ? measured.drilled.startMs : 0;
  const data =
    distance === 'none' || distance === 'ready'
      ? 0
      : restoreMs + (distance === 'elsewhere' ? sizeBytes / NETWORK_BYTES_PER_MS : 0);
  const decided = exclusive ? EXCLUSIVE_MS + Math.max(0, data - PREFETCH_MS) : AVAILABLE_MS + data;
  return Math.round(decided + start) as DurationMs;
}

/** Assumes that a holder takes over, since placement prefers holders. */
export function expectedRecoveryMs(set: DataSetRecord | undefined, exclusive: boolean): DurationMs | null {
  const newest = newestBackup(set);
  return newest === undefined ? null : recoveryMs(exclusive, 'held', newest.sizeBytes, set);
}

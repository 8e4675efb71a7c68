import { type BackupRecord, type DataSetRecord, newestBackup, partsOfDataSet } from '../../model/backups.ts';
import type { DurationMs, NodeId } from '../../model/ids.ts';
import type { ClusterState } from '../state/types.ts';

// What a slot's data is worth when its machine dies now: how many others have it, and how long it takes to be back.

/** Of data whose task is gone, or asks for no backup any more. */
export const DEFAULT_COPIES = 2;

/** The machine that runs the slot of a data set now. */
export function runsOn(state: Pick<ClusterState, 'tasks'>, { id, taskId }: DataSetRecord): NodeId | null {
  const held = state.tasks.get(taskId)?.slots[partsOfDataSet(id).slot]?.state;
  return held?.kind === 'assigned' ? held.node : null;
}

/** Machines in reach that hold a backup, apart from the one that runs the copy: it is what the others are for. */
export const copiesHeld = (
  backup: Pick<BackupRecord, 'holders'>,
  isAlive: (id: NodeId) => boolean,
  runsOn: NodeId | null,
): number => backup.holders.filter((id) => id !== runsOn && isAlive(id)).length;

/** From the death of a machine to the start elsewhere: noticed and decided; for an exclusive copy its lease has to run out first. */
const AVAILABLE_MS = 1_000;
const EXCLUSIVE_MS = 5_000;
/** Of which its data is being laid out already: from when the machine is known dead until the lease has run out. */
const AHEAD_MS = 3_000;
/** Where nothing has been measured yet; what most disks and networks reach. */
const LAY_OUT_BYTES_PER_MS = 100_000;
const NETWORK_BYTES_PER_MS = 50_000;
/** Less says nothing of the pace: its time is that of a few looks at the disk. */
const MEASURABLE_BYTES = 16 * 1024 * 1024;

/** Where the data is, as seen from the machine that is to run the copy: in place, to be laid out, or to be fetched first. */
export type DataDistance = 'none' | 'ready' | 'held' | 'elsewhere';

/** What was measured of a slot's data and copy. */
export type Measured = Pick<DataSetRecord, 'verified' | 'drilled'>;

/** Bytes laid out in a millisecond: of the last trial restore or drill that tells. */
function layOutPace({ verified, drilled }: Measured): number {
  const trials = [verified, drilled && { ...drilled, ms: drilled.restoreMs }]
    .filter((t) => t !== undefined)
    .filter((t) => t.error === '' && t.sizeBytes >= MEASURABLE_BYTES)
    .sort((a, b) => b.at - a.at);
  return trials[0] === undefined ? LAY_OUT_BYTES_PER_MS : trials[0].sizeBytes / Math.max(1, trials[0].ms);
}

/** Until the copy runs elsewhere. Its own start, until it is healthy, is known from a drill; without one it comes on top. */
export function recoveryMs(
  exclusive: boolean,
  distance: DataDistance,
  sizeBytes: number,
  measured: Measured = {},
): DurationMs {
  const layOut = sizeBytes / layOutPace(measured);
  const start = measured.drilled?.error === '' ? measured.drilled.startMs : 0;
  const data =
    distance === 'none' || distance === 'ready'
      ? 0
      : layOut + (distance === 'elsewhere' ? sizeBytes / NETWORK_BYTES_PER_MS : 0);
  const decided = exclusive ? EXCLUSIVE_MS + Math.max(0, data - AHEAD_MS) : AVAILABLE_MS + data;
  return Math.round(decided + start) as DurationMs;
}

/** A holder takes over as a rule, since placement prefers them. */
export function expectedRecoveryMs(set: DataSetRecord | undefined, exclusive: boolean): DurationMs | null {
  const newest = newestBackup(set);
  return newest === undefined ? null : recoveryMs(exclusive, 'held', newest.sizeBytes, set);
}

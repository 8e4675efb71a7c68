import { type DataSetRecord, newestBackup } from '#model/backups.ts';
import type { NodeId, WallMs } from '#model/ids.ts';
import { CLOCK_TOLERANCE_MS } from '#model/machine-faults.ts';
import type { ClusterState } from '../state/types.ts';
import { isRepresentative, MEASURABLE_BYTES, runsOn } from './recovery-estimate.ts';

/** Time between trial restores of a data set that has a newer backup, and the shorter time after a failed trial. */
const AGAIN_MS = 24 * 3_600_000;
const AFTER_FAILURE_MS = 3_600_000;

/**
 * The data set that this machine should restore on trial next: the one that has waited longest. One live holder is
 * responsible for each set, preferably not the machine that runs the replica.
 */
export function nextTrial(
  state: Pick<ClusterState, 'dataSets' | 'dataSetsByHolder' | 'tasks'>,
  self: NodeId,
  isAlive: (id: NodeId) => boolean,
  now: WallMs,
  largestBytes: number,
): DataSetRecord | undefined {
  let found: DataSetRecord | undefined;
  for (const id of state.dataSetsByHolder.get(self) ?? []) {
    const set = state.dataSets.get(id);
    const newest = newestBackup(set);
    if (set === undefined || newest === undefined || newest.sizeBytes > largestBytes || !isDue(set, now)) continue;
    const runner = runsOn(state, set);
    const alive = newest.holders.filter(isAlive).sort();
    if ((alive.find((holder) => holder !== runner) ?? alive[0]) !== self) continue;
    if (found === undefined || (set.verified?.at ?? 0) < (found.verified?.at ?? 0)) found = set;
  }
  return found;
}

function isDue({ verified, backups }: DataSetRecord, now: WallMs): boolean {
  // A date in the future came from a wrong clock, and would postpone every trial until then.
  if (verified === undefined || verified.at > now + CLOCK_TOLERANCE_MS) return true;
  if (verified.error !== '') return now - verified.at > AFTER_FAILURE_MS;
  // The recovery estimate needs a trial of about the present size.
  const sizeBytes = backups.at(-1)?.sizeBytes ?? 0;
  if (sizeBytes > 2 * MEASURABLE_BYTES && !isRepresentative(verified.sizeBytes, sizeBytes)) return true;
  return verified.root !== backups.at(-1)?.root && now - verified.at > AGAIN_MS;
}

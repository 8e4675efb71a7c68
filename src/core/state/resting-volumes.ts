import { compareBackup, type DataSetId, newestBackup, type TakenBackup } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { activeVolume, hasUnsavedWrites, type VolumeRecord } from './replicated-volumes.ts';
import type { ClusterState } from './types.ts';

// A volume whose task does not run can be mounted *at rest*, for live folders. features/data/replication has the safety argument.

export const AT_REST_VERSION = 15;

/** The member that mounts the volume at rest. Machines that agree on who is alive choose the same one. */
export const restingMember = (
  { primary, inSync }: VolumeRecord,
  isAlive: (node: NodeId) => boolean,
): NodeId | undefined => (inSync.includes(primary) && isAlive(primary) ? primary : inSync.find(isAlive));

/** Whether the volume was last mounted at rest, and may hold more than its newest backup. */
export const hasUnsavedEdits = (state: ClusterState, set: DataSetId): boolean =>
  activeVolume(state, set)?.atRest !== undefined && hasUnsavedWrites(state, set);

/** Whether a backup was taken from the volume at rest. It is then the newest, whichever task or machine wrote the one before. */
export function isTakenAtRest(state: ClusterState, set: DataSetId, backup: TakenBackup, volumeId?: string): boolean {
  const volume = activeVolume(state, set);
  const newest = newestBackup(state.dataSets.get(set));
  if (volume?.atRest === undefined || volume.id !== volumeId || volume.primary !== backup.source) return false;
  return newest !== undefined && backup.parent === newest.root && compareBackup(backup, newest) > 0;
}

import type { NodeId } from '../model/ids.ts';
import type { VolumeStatus } from '../model/volume-status.ts';

/** What listings, metrics and alerts need from the replication service of any machine. */
export interface VolumeStatuses {
  /** The volumes that are mounted on this machine. Updated every second while anything changes. */
  statuses(): readonly VolumeStatus[];
  /** The volumes that are mounted on these machines, by data set. A machine that does not answer in time is left out. */
  statusesOn(nodes: readonly NodeId[]): Promise<ReadonlyMap<string, VolumeStatus>>;
}

import type { NodeId } from '../../model/ids.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { VolumeStatus } from '../../model/volume-status.ts';

export interface ReplicationService extends FeatureService {
  /** The volumes that are mounted on this machine. Updated every second while anything changes. */
  statuses(): readonly VolumeStatus[];
  /** The volumes that are mounted on these machines, by data set. A machine that does not answer in time is left out. */
  statusesOn(nodes: readonly NodeId[]): Promise<ReadonlyMap<string, VolumeStatus>>;
}

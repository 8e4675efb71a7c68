import type { ClusterState } from '../../core/state/types.ts';
import type { PeerDriver } from '../../driver/peer-driver.ts';
import type { BlobService } from '../../storage/blobs/types.ts';
import type { FeatureContext } from '../context.ts';

export type MountContext = Pick<PeerDriver, 'peer' | 'propose'> &
  Pick<FeatureContext, 'runtime' | 'clock' | 'log'> & {
    readonly blobs: BlobService;
    /** The removed tasks of a project whose data is kept. */
    readonly dataOwnersOf: (state: ClusterState, project: string) => readonly string[];
    /** Whether the data under a task's name, with these volumes if they are known, is the project's. */
    readonly isStackData: (state: ClusterState, project: string, task: string, volumes?: readonly string[]) => boolean;
    /** The volumes that deployments have moved within this task's stack, with their present holders. */
    readonly movedVolumes: (state: ClusterState, task: string) => [volume: string, holder: string][];
  };

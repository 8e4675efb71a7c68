import type { ClusterState } from '../../../core/state/types.ts';
import type { ApiContext } from '../../../services/api/context.ts';
import type { BackupContext } from '../service/context.ts';
import type { RemoteData } from '../service/remote-data.ts';

/** The volumes that have moved within a task's stack, with their present holders. */
export type MovedVolumes = (state: ClusterState, task: string) => readonly [volume: string, holder: string][];

export interface BackupApiContext extends ApiContext {
  readonly movedVolumes: MovedVolumes;
  readonly data: RemoteData & { readonly ctx: BackupContext };
}

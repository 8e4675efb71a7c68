import type { ClusterState } from '#core/state/types.ts';
import type { TaskBackups } from '#ports/task-backups.ts';
import type { BackupContext } from '../service/context.ts';
import type { WriterContext } from '../service/import-files.ts';
import type { RemoteData } from '../service/remote-data.ts';

export interface StackLookups {
  /** Whether the data under a task's name, with these volumes if they are known, is the stack's. */
  readonly isStackData: (state: ClusterState, stack: string, task: string, volumes?: readonly string[]) => boolean;
  /** The volumes that have moved within a task's stack, with their present holders. */
  readonly movedVolumes: (state: ClusterState, task: string) => readonly [volume: string, holder: string][];
}

export interface BackupApiContext extends WriterContext, StackLookups {
  readonly data: RemoteData & TaskBackups & { readonly ctx: BackupContext };
}

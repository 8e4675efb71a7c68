import type { ChunkId, DataSetId } from '../model/backups.ts';
import type { NodeId, WallMs } from '../model/ids.ts';

export interface LastBackup {
  /** All that was written before is in the newest backup; null: nothing was looked at yet. */
  readonly at: WallMs | null;
  /** Why there is none since, or what it lacks; empty when all is well. */
  readonly error: string;
}

/** What task listings and moves need from the backup service of any machine. */
export interface TaskBackups {
  /** How the last backup of running copies went, from their machines; those that do not answer in time are left out. */
  looks(): Promise<ReadonlyMap<DataSetId, LastBackup>>;
  /** Resolves with the newest backup once all that was written until now is in it. Throws not_found when no copy runs. */
  backUpNow(set: DataSetId, on: NodeId, signal: AbortSignal, memory?: boolean): Promise<ChunkId>;
  /** A copy that is stopped right after this takes its memory along. */
  keepMemory(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<void>;
  /** The newest backup is laid out on that machine, for a copy that is to come. Throws when that cannot be done. */
  prefetchData(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<void>;
}

import type { ChunkId, DataSetId } from '#model/backups.ts';
import type { NodeId, WallMs } from '#model/ids.ts';
import type {
  Comparison,
  ComparisonQuestion,
  FreeSpace,
  RestoreNeeds,
  RestoreQuestion,
  RoomQuestion,
} from '#model/restore-needs.ts';

/** Of a backup that takes long. */
export interface BackupProgress {
  readonly doneBytes: number;
  readonly totalBytes: number;
  /** All files are read, and `doneBytes` counts the compressed bytes that a holder has got. */
  readonly isSending?: boolean;
}

export interface LastBackup {
  /** Everything written before this time is in the newest backup. Null until the first backup run. */
  readonly at: WallMs | null;
  /** Why there has been no backup since, or what the backup lacks. Empty if there is no problem. */
  readonly error: string;
  /** No replica runs, and the newest backup has everything that the last one wrote. */
  readonly isFinal?: boolean;
  /** The replica runs, and no backup has completed for several intervals. */
  readonly isOverdue?: boolean;
  readonly progress?: BackupProgress | undefined;
  /** The holders that could take over: the time in ms to make their standby usable, or null if they have none. */
  readonly standbys?: ReadonlyMap<NodeId, number | null>;
}

export interface TakenInstant {
  /** The data sets that were backed up. With `at`, these are all of the stack's. */
  readonly roots: ReadonlyMap<DataSetId, ChunkId>;
  /** The moment that all of these backups show. Absent if they may show different ones. */
  readonly at?: number;
}

/** What task listings and moves need from any machine's backup service. A data set (`set`) is one slot's data. */
export interface TaskBackups {
  /** Asks the machines for the backup status of their running and stopped replicas. Machines that time out are omitted. */
  looks(): Promise<ReadonlyMap<DataSetId, LastBackup>>;
  /** Resolves with the newest backup once it contains all writes so far. Throws not_found if no replica is running. */
  backUpNow(set: DataSetId, on: NodeId, signal: AbortSignal, memory?: boolean): Promise<ChunkId>;
  /** Backs up a stack's data sets at one instant, if it can. The caller backs up those that the result lacks. */
  takeInstant(stack: string, isManual: boolean): Promise<TakenInstant>;
  /** Asks that the replica's memory be saved when it is stopped, which must follow shortly. */
  keepMemory(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<void>;
  /** Returns once the newest backup has all that a stopped slot wrote on that machine. Needs records version 9. */
  saveStopped(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<void>;
  /** Whether the slot's final backup is running on that machine. */
  isSaving(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<boolean>;
  /** Whether the holders know that the newest backup was taken after the slot's last replica had stopped on `ranLast`. */
  isFinal(set: DataSetId, ranLast: NodeId): Promise<boolean>;
  /** Reads and sends a running replica's changes, but records no backup. This and the next two need records version 13. */
  backUpAhead(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<void>;
  /** What a restore would write on that machine. */
  measureRestore(question: RestoreQuestion, on: NodeId, signal: AbortSignal): Promise<RestoreNeeds>;
  /** Reads the slot's files there, and notes those that differ from their backup for the next restore. Needs records version 14. */
  comparePresent(question: ComparisonQuestion, on: NodeId, signal: AbortSignal): Promise<Comparison>;
  freeSpace(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<FreeSpace>;
  /** Like `freeSpace`, after things have given way on that machine for so many bytes. A release before 0.8.0 refuses it. */
  makeRoom(question: RoomQuestion, on: NodeId, signal: AbortSignal): Promise<FreeSpace>;
  /** Restores the newest backup on that machine in advance of a replica's start. Throws if the restore fails. */
  prefetchData(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<void>;
}

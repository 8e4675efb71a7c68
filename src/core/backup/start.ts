import {
  type BackupRecord,
  backupOf,
  baseOf,
  type ChunkId,
  type DataPart,
  type DataSetId,
  type DataSetRecord,
  newestBackup,
} from '#model/backups.ts';
import { compareGeneration, type Generation, sameGeneration } from '#model/generation.ts';
import type { TaskId } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';
import type { DesiredReplica } from '../reconcile/types.ts';

// Decides whether a starting replica may use the data on its machine. It must start from data that descends from its
// base, the backup that was newest when it was assigned. A backup is identified by `root`, the hash of its top chunk.

/** Describes the origin and state of a data set's local files. */
export interface DataStamp {
  readonly taskId: TaskId;
  /** The generation that the last replica ran under, as this machine knew it (it may be provisional). */
  readonly generation: Generation;
  /** The id of that generation's epoch. */
  readonly epochId: string;
  /** The last snapshot taken of these files or restored into them. Null if there is none. */
  readonly root: ChunkId | null;
  /** The newest recorded backup that the files descend from. Null if there is none. */
  readonly parent: ChunkId | null;
  /** Nothing has been written since `root`, so the files equal that snapshot. */
  readonly settled: boolean;
  /**
   * No replica has run on the files, so they contain nothing unique. They are a restore that may be incomplete or, if
   * `settled`, a complete restore made in advance for a replica that may start here.
   */
  readonly partial?: true;
}

/** The stamp as stored on disk. It is written before a replica may change the data. */
export interface LocalStamp extends DataStamp {
  readonly set: DataSetId;
  readonly parts: readonly DataPart[];
  /** The cluster has had a record of this data. If that record is now missing, an operator removed it. */
  readonly recorded?: true;
  /** The highest sequence number that a snapshot of this data can have been recorded under in this generation. Absent: 0. */
  readonly sequence?: number;
  /** The disk failed to store data that a snapshot holds. Only a restore clears it. */
  readonly unflushed?: true;
  /** With `partial`: the files are being changed from `root` to this backup, and only those that differ between the two can be wrong. */
  readonly updatingTo?: ChunkId;
  /** Paths, as a backup names them, whose content differed from `root` although their times did not. A restore repairs them. */
  readonly differing?: readonly string[];
  /** Only in a replicated volume. It stays true whatever is written later, so it may be copied with the other fields. */
  readonly baseline?: StoredBaseline;
}

/** The backup `root` has all that was written to the replicated volume with the id `volume` before `period` and before `sinceMs`. */
export interface StoredBaseline {
  readonly root: ChunkId;
  readonly volume: string;
  readonly period: number;
  readonly sinceMs: number;
}

type SlotGenerations = Pick<SlotRecord, 'generation' | 'grewFrom'>;

/** Whether the replica of `generation` took the backup. An adopted replica uses the slot's generation. */
const wasTakenBy = (backup: BackupRecord, generation: Generation, slot: SlotGenerations | undefined): boolean =>
  backup.chosen === undefined &&
  (sameGeneration(backup.generation, generation) ||
    (slot?.grewFrom !== undefined &&
      sameGeneration(slot.grewFrom, generation) &&
      sameGeneration(backup.generation, slot.generation)));

/**
 * Whether the stamp's own replica recorded a backup that the stamp does not know. A stamp is on disk before its snapshot is proposed,
 * so the disk was restored to an earlier state. Records that lag behind the stamp never make this true.
 */
export const isRolledBack = (stamp: LocalStamp, newest: BackupRecord, slot: SlotGenerations | undefined): boolean =>
  stamp.partial !== true &&
  wasTakenBy(newest, stamp.generation, slot) &&
  newest.root !== stamp.root &&
  newest.root !== stamp.parent &&
  newest.sequence > (stamp.sequence ?? 0);

/** A replica that restarts needs its own newest backup if its data is gone, not the one that it was assigned with. */
export function withNewestBase(
  replica: DesiredReplica,
  newest: BackupRecord | undefined,
  slot: SlotGenerations | undefined,
): DesiredReplica {
  const isOwn = newest !== undefined && wasTakenBy(newest, replica.generation, slot);
  return isOwn ? { ...replica, base: baseOf(newest) } : replica;
}

/**
 * Whether a starting replica may reuse the data on its machine. If not, that data is set aside to become a branch, and
 * the replica starts from its `base`, or empty. `epochId` belongs to the replica's generation (`epochIdOf`).
 *
 * True only if the data descends from the backup that was newest when the replica was assigned. So no recorded backup
 * is ever skipped, whichever machines ran the slot in between and in whichever epoch.
 */
export function canReuseLocalData(
  replica: Pick<DesiredReplica, 'taskId' | 'generation' | 'base'>,
  epochId: string,
  stamp: DataStamp,
): boolean {
  const { base } = replica;
  if (stamp.partial === true) return stamp.settled && base !== undefined && stamp.root === base.root;
  if (isSameReplica(replica, epochId, stamp)) return true;
  // With no backup, the local data is the best there is, unless it belongs to a task that was removed with its data.
  if (base === undefined) return stamp.taskId === replica.taskId;
  if (stamp.settled && stamp.root === base.root) return true;
  // An operator chose the base after this data was written. The replica must get exactly that backup, with no later
  // writes.
  if (base.chosen && compareGeneration(stamp.generation, base.generation) <= 0) return false;
  return stamp.root === base.root || stamp.parent === base.root;
}

/**
 * Whether all of the local data is in a recorded backup, or was in one that newer backups have since replaced. Such
 * data can be deleted. False when in doubt: the records of an epoch that ended may have been lost with it. `epochId`
 * belongs to the stamp's generation.
 */
export function isSaved(stamp: LocalStamp, epochId: string, set: DataSetRecord | undefined): boolean {
  const { root, parent, generation } = stamp;
  if (!stamp.settled || root === null) return false;
  if (backupOf(set, root) !== undefined) return true;
  const newest = newestBackup(set)?.generation;
  const wasRecorded = stamp.recorded === true && parent === root && stamp.epochId === epochId;
  return wasRecorded && newest?.epoch === generation.epoch && compareGeneration(newest, generation) > 0;
}

/** Whether this same replica wrote the stamp before a restart. Any backup recorded since is then its own. */
export const isSameReplica = (
  replica: Pick<DesiredReplica, 'taskId' | 'generation'>,
  epochId: string,
  stamp: DataStamp,
): boolean =>
  stamp.taskId === replica.taskId && stamp.epochId === epochId && sameGeneration(stamp.generation, replica.generation);

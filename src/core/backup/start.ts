import {
  type BackupRecord,
  backupOf,
  baseOf,
  type ChunkId,
  type DataPart,
  type DataSetId,
  type DataSetRecord,
  newestBackup,
} from '../../model/backups.ts';
import { compareGeneration, type Generation, sameGeneration } from '../../model/generation.ts';
import type { TaskId } from '../../model/ids.ts';
import type { SlotRecord } from '../../model/records.ts';
import type { DesiredReplica } from '../reconcile/types.ts';

/** What a machine remembers of a data set that lies on its disk, and where it came from. */
export interface DataStamp {
  readonly taskId: TaskId;
  /** Under which a copy ran on it last, by the name it bore here. */
  readonly generation: Generation;
  /** Id of the epoch of that generation. */
  readonly epochId: string;
  /** The snapshot last taken of it, or restored into it, here; null: none yet. */
  readonly root: ChunkId | null;
  /** The newest recorded backup that it grew from; null: none. */
  readonly parent: ChunkId | null;
  /** Nothing has written since `root`: the data is exactly that. */
  readonly settled: boolean;
  /**
   * No copy has run on it, so it is of no worth by itself: a restore that began and is not known to have ended, or, when `settled`, a
   * backup laid out ahead of a copy that may come.
   */
  readonly partial?: true;
}

/** As it is kept on disk, written before a copy may change the data. */
export interface LocalStamp extends DataStamp {
  readonly set: DataSetId;
  readonly parts: readonly DataPart[];
  /** The cluster has had a record of this data: when that is gone, it was removed by order. */
  readonly recorded?: true;
  /** The highest sequence number that a snapshot of this data can have been recorded under in this generation. Absent: 0. */
  readonly sequence?: number;
  /** The disk failed to store data that a snapshot holds. Only a restore clears it. */
  readonly unflushed?: true;
}

type SlotGenerations = Pick<SlotRecord, 'generation' | 'grewFrom'>;

/** Whether the replica of that generation took the backup. An adopted replica records its backups under the slot's generation. */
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
 * Whether a copy that starts goes on with the data that lies on its machine. Otherwise that data is set aside (it becomes a
 * branch) and the copy begins with its `base`, or with nothing. `epochId`: of the copy's generation (`epochIdOf`).
 *
 * True only if this data grew from the newest backup that was recorded when the copy was assigned; so nothing recorded is ever
 * passed over, whoever ran in between and in whatever epoch.
 */
export function goesOnHere(
  copy: Pick<DesiredReplica, 'taskId' | 'generation' | 'base'>,
  epochId: string,
  stamp: DataStamp,
): boolean {
  const { base } = copy;
  if (stamp.partial === true) return stamp.settled && base !== undefined && stamp.root === base.root;
  if (isSameCopy(copy, epochId, stamp)) return true;
  // Never backed up: there is nothing better, unless it is of a task that was removed with its data.
  if (base === undefined) return stamp.taskId === copy.taskId;
  if (stamp.settled && stamp.root === base.root) return true;
  // An operator chose after this was written: just that, and nothing that was written after it.
  if (base.chosen && compareGeneration(stamp.generation, base.generation) <= 0) return false;
  return stamp.root === base.root || stamp.parent === base.root;
}

/**
 * Whether all of this data stands in a recorded backup, or stood in one that has given way to newer ones since: then it is worth nothing by
 * itself. In a doubt it is not: of an epoch that ended, records may have been lost with it. `epochId`: of the stamp's generation.
 */
export function isSaved(stamp: LocalStamp, epochId: string, set: DataSetRecord | undefined): boolean {
  const { root, parent, generation } = stamp;
  if (!stamp.settled || root === null) return false;
  if (backupOf(set, root) !== undefined) return true;
  const newest = newestBackup(set)?.generation;
  const wasRecorded = stamp.recorded === true && parent === root && stamp.epochId === epochId;
  return wasRecorded && newest?.epoch === generation.epoch && compareGeneration(newest, generation) > 0;
}

/** The same copy once more, or what it was before it was restarted: whatever was recorded since is its own. */
export const isSameCopy = (
  copy: Pick<DesiredReplica, 'taskId' | 'generation'>,
  epochId: string,
  stamp: DataStamp,
): boolean =>
  stamp.taskId === copy.taskId && stamp.epochId === epochId && sameGeneration(stamp.generation, copy.generation);

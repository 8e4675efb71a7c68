import type { Hold, LiveCheck } from './backup-checks.ts';
import { compareGeneration, type Generation } from './generation.ts';
import type { Brand, LogIndex, NodeId, TaskId, WallMs } from './ids.ts';

// The data of a task's slot as the cluster keeps it: backups in order, and branches beside them. The bytes live in the peers'
// chunk stores; the records name them.

/**
 * Content address of a stored chunk: CIDv1 (raw, sha2-256, base32) of its bytes as they are stored and travel (compressed and
 * encrypted), so that whoever holds or relays a chunk can verify it without a key.
 */
export type ChunkId = Brand<string, 'ChunkId'>;
export const chunkId = (s: string): ChunkId => s as ChunkId;

/**
 * Names a slot's data: `NAME.SLOT`, of the task's name and the number of the slot. It outlives the task: a later task of that
 * name finds it (as Docker's named volumes outlive their container).
 */
export type DataSetId = Brand<string, 'DataSetId'>;
export const dataSetOf = (taskName: string, slot: number): DataSetId => `${taskName}.${slot}` as DataSetId;

export interface DataSize {
  readonly files: number;
  readonly sizeBytes: number;
}

/** One snapshot of a slot's data, committed once its chunks stand on `holders`. */
export interface BackupRecord {
  /** Of the snapshot's tree; everything else is reached from it. */
  readonly root: ChunkId;
  /** Under which the copy ran whose data this is, and the number of the snapshot under it, from 1. Newest = highest (generation, sequence). */
  readonly generation: Generation;
  readonly sequence: number;
  /** Of the generation, where recoveries may have given the same number twice. */
  readonly epochId?: string;
  /** The committed backup that the data grew from: the copy's last one, or the `base` it began with. Null: it began with nothing. */
  readonly parent: ChunkId | null;
  readonly at: WallMs;
  /** The machine that ran the copy. */
  readonly source: NodeId;
  /** Machines on which every chunk is durable, the source included where that holds. */
  readonly holders: readonly NodeId[];
  readonly files: number;
  /** Size of the data, and of the chunks that were new with this snapshot as stored. */
  readonly sizeBytes: number;
  readonly newBytes: number;
  /** Sockets, devices, mount points and subvolumes that it does not have. Absent: not counted. */
  readonly leftOut?: number;
  /** The part of `files` and `sizeBytes` that is process memory. */
  readonly memory?: DataSize;
  /** Kept until it is released, because later backups may be bad. */
  readonly held?: Hold;
  /** An operator put this one in place (`backup restore`, `volume promote`): data found on a machine does not outrank it. */
  readonly chosen?: true;
  /** A manual backup: kept until it is removed. */
  readonly pinned?: true;
}

/** A backup as the machine that took it proposes it: only an operator chooses one. */
export type TakenBackup = Omit<BackupRecord, 'chosen' | 'pinned' | 'held'>;

/** Data that lost: written by a copy that another outranked, or newer than the last backup on a machine that came back late. */
export interface BranchRecord extends BackupRecord {
  readonly index: LogIndex;
  readonly reason: string;
}

/** A backup restored on trial, and what stood there compared with what was saved, file by file. */
export interface VerifiedRestore {
  readonly root: ChunkId;
  readonly at: WallMs;
  /** The machine that did it. */
  readonly by: NodeId;
  readonly sizeBytes: number;
  /** Time to lay the data out, the comparison left out. */
  readonly ms: number;
  /** Empty: it is as it was saved. */
  readonly error: string;
}

/** A throw-away copy of a slot's task, started elsewhere from its newest backup (`task-org drill`). */
export interface Drill {
  readonly root: ChunkId;
  readonly at: WallMs;
  /** The machine that did it. */
  readonly by: NodeId;
  readonly sizeBytes: number;
  /** Time to bring the data there and lay it out. */
  readonly restoreMs: number;
  /** From the order to start until it was healthy, or had ended well. */
  readonly startMs: number;
  /** Empty: it passed. */
  readonly error: string;
}

export interface DataSetRecord {
  readonly id: DataSetId;
  /** The task that has it now, or had it last. */
  readonly taskId: TaskId;
  /** Oldest first; those that the task's `backup.keep` retains, and pinned ones. */
  readonly backups: readonly BackupRecord[];
  /** Oldest first; at most LIMITS.branchesPerSet. */
  readonly branches: readonly BranchRecord[];
  /** The last one. Absent: never yet. */
  readonly verified?: VerifiedRestore;
  /** The last one. Absent: never yet. */
  readonly drilled?: Drill;
  /** The last comparison with the live volume. */
  readonly compared?: LiveCheck;
  /** How small the data has lately become in sudden drops, and when it last dropped. */
  readonly lowMark?: DataSize & { readonly at: WallMs };
}

/** What a copy begins with: the newest backup when its slot was assigned. */
export type DataBase = Pick<
  BackupRecord,
  'root' | 'generation' | 'sequence' | 'chosen' | 'holders' | 'at' | 'sizeBytes'
>;

/** Negative: `a` is older. */
export const compareBackup = (
  a: Pick<BackupRecord, 'generation' | 'sequence'>,
  b: Pick<BackupRecord, 'generation' | 'sequence'>,
): number => compareGeneration(a.generation, b.generation) || a.sequence - b.sequence;

/** What a copy that starts now begins with. */
export const newestBackup = (set: DataSetRecord | undefined): BackupRecord | undefined => set?.backups.at(-1);

export const baseOf = (backup: BackupRecord): DataBase => ({
  root: backup.root,
  generation: backup.generation,
  sequence: backup.sequence,
  ...(backup.chosen === undefined ? {} : { chosen: backup.chosen }),
  holders: backup.holders,
  at: backup.at,
  sizeBytes: backup.sizeBytes,
});

/** The name and the slot's number that a data set is named by. */
export function partsOfDataSet(id: DataSetId): { readonly taskName: string; readonly slot: number } {
  const at = id.lastIndexOf('.');
  return { taskName: id.slice(0, at), slot: Number(id.slice(at + 1)) };
}

/**
 * What a container changed in its own file system, as the upper directory of its overlay has it; which image that belongs to; and what ran
 * in it, where it was moved with its memory.
 */
export const LAYER_PARTS = ['layer', 'image', 'memory'] as const;

/** One directory of a slot's data on a machine. */
export interface DataPart {
  /** `volume/NAME`, `work` or one of LAYER_PARTS. The same on every machine. */
  readonly name: string;
  /** Absolute path of the directory there; a link to it while it is in use elsewhere. */
  readonly path: string;
}

/** Of a data set's backups and branches, the one of that root. */
export const backupOf = (set: DataSetRecord | undefined, root: ChunkId): BackupRecord | undefined =>
  set?.backups.find((b) => b.root === root) ?? set?.branches.find((b) => b.root === root);

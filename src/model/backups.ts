import type { Static } from 'typebox';
import type { Hold, LiveCheck } from './backup-checks.ts';
import type { FailoverRecord } from './failovers.ts';
import { compareGeneration, type Generation } from './generation.ts';
import type { LogIndex, TaskId, WallMs } from './ids.ts';
import type { InstantMark } from './instants.ts';
import type { PinCause } from './kept-backups.ts';
import type {
  BackupSchema,
  ChunkIdSchema,
  DataLossSchema,
  DataSetIdSchema,
  DrillSchema,
  HostPathSchema,
  VerifiedSchema,
} from './record-schemas.ts';
import type { RetentionTiers } from './retention.ts';
import type { Streamed, Watch } from './rewrites.ts';
import type { TypeOf } from './schema-type.ts';

// The cluster's records of a slot's data: an ordered list of backups, and the branches that diverged from them. The
// records only refer to the bytes, which are in the peers' chunk stores.

/**
 * Content address of a chunk: the CIDv1 (raw, sha2-256, base32) of its compressed and encrypted bytes, as they are
 * stored and sent. A machine that holds or relays a chunk can therefore verify it without a key.
 */
export type ChunkId = Static<typeof ChunkIdSchema>;
export const chunkId = (s: string): ChunkId => s as ChunkId;

/**
 * Identifies a slot's data as `NAME.SLOT`: the task's name and the slot number. The data outlives the task, as Docker's
 * named volumes outlive their container, and a later task of the same name uses it.
 */
export type DataSetId = Static<typeof DataSetIdSchema>;
export const dataSetOf = (taskName: string, slot: number): DataSetId => `${taskName}.${slot}` as DataSetId;

export interface DataSize {
  readonly files: number;
  readonly sizeBytes: number;
}

export type DataLoss = TypeOf<typeof DataLossSchema>;

/** Asks whether the snapshot `root` has the lost files of `from` again. */
export interface FilesRequest {
  readonly from: ChunkId;
  readonly root: ChunkId;
  /** Snapshots from between the two, which show what was lost. */
  readonly between: readonly ChunkId[];
  /** Files that were modified since this time (ms since 1970) are in use, and may have changed. */
  readonly settledBefore: number;
}

/** A backup as its source proposes it, without the marks that the cluster adds later. */
export type TakenBackup = TypeOf<typeof BackupSchema>;

/** A shorter `spanMs` is not recorded. */
export const MIN_SPAN_MS = 500;

/** A backup has all writes from before `at`, and none from after this time. */
export const completedAt = ({ at, spanMs = 0 }: { readonly at: number; readonly spanMs?: number }): number =>
  at + spanMs;

interface ListedSnapshot {
  readonly kind: string;
  readonly at: number;
  readonly spanMs?: number;
  readonly restoredAt?: number;
}

/**
 * The snapshot that `--at` chooses: the one that is listed with exactly this time, even a branch, or else the last one of `kind`
 * whose `timeOf` is not later, unless another one was restored between that and `atMs`. Listings show `completedAt`.
 */
export function snapshotAt<T extends ListedSnapshot>(
  snapshots: readonly T[],
  atMs: number,
  timeOf: typeof completedAt,
  kind: T['kind'] = 'backup',
): T | undefined {
  const newestFirst = snapshots.toSorted((a, b) => b.at - a.at);
  const listed = newestFirst.filter((one) => completedAt(one) === atMs);
  const presentSince = ({ at, restoredAt = at }: T): number => (restoredAt <= atMs ? Math.max(at, restoredAt) : at);
  const earlier = newestFirst.filter((one) => one.kind === kind && timeOf(one) <= atMs);
  return (
    listed.find((one) => one.kind === kind) ?? listed[0] ?? earlier.sort((a, b) => presentSince(b) - presentSince(a))[0]
  );
}

/** One snapshot of a slot's data, committed once its chunks are durable on `holders`. */
export interface BackupRecord extends TakenBackup {
  /** Kept until it is released, because later backups may be bad. */
  readonly held?: Hold;
  /** Chosen by an operator (`task-org restore`). Data found on a machine does not outrank it. */
  readonly chosen?: true;
  /** When an operator last chose it. Since version 15. */
  readonly restoredAt?: WallMs;
  /** Exempt from retention. `true` for a manual backup, and for every one that was pinned before version 15. */
  readonly pinned?: true | PinCause;
  /** The common instants of its stack that it belongs to, oldest first. Since version 14. */
  readonly instants?: readonly InstantMark[];
}

/**
 * Data that the slot does not continue from: an undo point, or else lost writes, which a failover, a partition or a faulty disk left
 * behind. The optional fields exist since version 15; an older branch may be of either kind.
 */
export interface BranchRecord extends BackupRecord {
  readonly index: LogIndex;
  readonly reason: string;
  readonly setAsideAt?: WallMs;
  /** An operator replaced this data. It expires, and may also be one of the set's backups. */
  readonly isUndoPoint?: true;
  /** Of an undo point: the backup that was chosen instead, and the hold which that ended. */
  readonly replacedBy?: ChunkId;
  readonly endedHold?: Hold;
  /** Of lost writes: the files that the task's data lacks or has with other content, once that was measured. */
  readonly differs?: DataSize;
  /** Of lost writes: the owner has seen them. */
  readonly isSeen?: true;
}

/** The result of a trial restore, which restores a backup and compares every file with the snapshot. */
export type VerifiedRestore = TypeOf<typeof VerifiedSchema>;

/** The result of a drill (`task-org try TASK --check`), which starts a temporary replica on another machine from the newest backup. */
export type Drill = TypeOf<typeof DrillSchema>;

export type HostPathRecord = TypeOf<typeof HostPathSchema>;

export interface DataSetRecord {
  readonly id: DataSetId;
  /** The task that owns the data, or owned it last. */
  readonly taskId: TaskId;
  /** Oldest first: the backups that the task's policy retains, plus pinned and held ones. */
  readonly backups: readonly BackupRecord[];
  /** Oldest first; at most LIMITS.branchesPerSet. */
  readonly branches: readonly BranchRecord[];
  /** Oldest first; at most MAX_FAILOVERS. */
  readonly failovers?: readonly FailoverRecord[];
  /** The last generations whose data an operator replaced, each with the backup that was chosen. */
  readonly replaced?: readonly { readonly generation: Generation; readonly by: ChunkId }[];
  readonly verified?: VerifiedRestore;
  readonly drilled?: Drill;
  readonly compared?: LiveCheck;
  /** The smallest size that recent sudden drops reached, and the time of the last drop. */
  readonly lowMark?: DataSize & { readonly at: WallMs };
  readonly watch?: Watch;
  /** With `history: offsite`: the last snapshot, unless the data was restored since, and the one from before a mass rewrite. */
  readonly streamed?: Streamed;
  readonly heldOffsite?: Hold & { readonly root: ChunkId };
  /** The times of the backups that thinning removed and that these tiers would still keep. */
  readonly thinned?: { readonly tiers: RetentionTiers; readonly times: readonly WallMs[] };
  /** Volumes of the task's image came from Docker, so a stack backs them up by default. */
  readonly hasImportedImageVolumes?: true;
  /** When Docker's volumes were last imported. 0 if a stack's task started empty, and absent if its origin is not known. */
  readonly importedAt?: WallMs;
  /** Its task's `copyConstraintsOf` at the last backup, which apply once the task is removed. */
  readonly constraints?: readonly string[];
  /** Set if it holds the backups of a host path instead of a slot's data. */
  readonly hostPath?: HostPathRecord;
}

/** The backup that a replica starts from: the newest one when its slot was assigned. */
export type DataBase = Pick<
  BackupRecord,
  'root' | 'generation' | 'sequence' | 'chosen' | 'holders' | 'at' | 'sizeBytes'
>;

/** Negative if `a` is older. */
export const compareBackup = (
  a: Pick<BackupRecord, 'generation' | 'sequence'>,
  b: Pick<BackupRecord, 'generation' | 'sequence'>,
): number => compareGeneration(a.generation, b.generation) || a.sequence - b.sequence;

export const newestBackup = (set: DataSetRecord | undefined): BackupRecord | undefined => set?.backups.at(-1);

/** The set of a task with `history: offsite` may have none, and only watch for a mass rewrite. */
export const hasBackups = (set: DataSetRecord | undefined): boolean =>
  set !== undefined && set.backups.length + set.branches.length > 0;

export const baseOf = (backup: BackupRecord): DataBase => ({
  root: backup.root,
  generation: backup.generation,
  sequence: backup.sequence,
  ...(backup.chosen === undefined ? {} : { chosen: backup.chosen }),
  holders: backup.holders,
  at: backup.at,
  sizeBytes: backup.sizeBytes,
});

export function partsOfDataSet(id: DataSetId): { readonly taskName: string; readonly slot: number } {
  const at = id.lastIndexOf('.');
  return { taskName: id.slice(0, at), slot: Number(id.slice(at + 1)) };
}

/**
 * The parts that capture a container: its changes to its own file system (the overlay's upper directory), the identity
 * of the image that they apply to, and its process memory if that was checkpointed.
 */
export const LAYER_PARTS = ['layer', 'image', 'memory'] as const;

/** One directory of a slot's data on a machine. */
export interface DataPart {
  /** `volume/NAME`, `work` or one of LAYER_PARTS. The same on every machine. */
  readonly name: string;
  /** The directory's absolute path on that machine, or a link to it while the directory is in use elsewhere. */
  readonly path: string;
}

/** The names of the volumes among a snapshot's parts. */
export const volumesAmong = (parts: readonly string[]): string[] =>
  parts.flatMap((part) => /^volume\/(.+)/.exec(part)?.[1] ?? []);

export const backupOf = (set: DataSetRecord | undefined, root: ChunkId): BackupRecord | undefined =>
  set?.backups.find((b) => b.root === root) ?? set?.branches.find((b) => b.root === root);

/** The backups, then the branches that are no backup too, each oldest first. */
export function snapshotsOf(set: DataSetRecord | undefined): BackupRecord[] {
  const { backups = [], branches = [] } = set ?? {};
  return [...backups, ...branches.filter(({ root }) => !backups.some((backup) => backup.root === root))];
}

/** A running replica's backup is overdue after three intervals, but not before two minutes. */
export const overdueAfterMs = (everyMs: number): number => Math.max(120_000, 3 * everyMs);

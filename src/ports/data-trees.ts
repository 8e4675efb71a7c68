import type { CheckPart } from '#model/background-checks.ts';
import type { LiveFindings } from '#model/backup-checks.ts';
import type { ChunkId, DataLoss, DataPart, DataSize, FilesRequest } from '#model/backups.ts';
import type { Meeting } from '#model/instants.ts';
import type { OnBytes } from '#model/progress.ts';
import type { StoredBytes } from './chunk-store.ts';

/**
 * Captures directory trees into the chunk store and restores them, on worker threads. A snapshot's root chunk and the index
 * chunks below it list every file (name bytes, mode, owner, times, links, xattrs, holes) and its content chunks.
 */
export interface DataTrees {
  /**
   * Snapshots the parts as of one instant: reads while the replica runs, pauses it, reads what changed, resumes it, and only then
   * chunks that last data. Files unchanged since this machine's `previous` snapshot are not read again. When it resolves, the
   * chunks and the files they were read from are durable here. `freeze.resume` follows every pause, even on failure.
   */
  capture(request: CaptureRequest, signal: AbortSignal): Promise<Capture>;
  /**
   * Restores a snapshot into the parts' directories, which must be empty or absent. Bytes, owners, modes, links, holes, xattrs
   * and times are exact, and nothing can be written outside the directories. Every chunk must be stored here or be part of
   * `download`. The content is durable when it resolves.
   */
  restore(
    root: ChunkId,
    parts: readonly DataPart[],
    signal: AbortSignal,
    options?: RestoreOptions,
  ): Promise<RestoreResult>;
  /**
   * Turns directories that equal `from` into `root`, in place and durably, at a cost that follows their difference. If it throws,
   * they may hold neither until an update with `isResumed` succeeds. Without `isOnlyWay` or `isResumed`, an abort counts only until
   * the first change, and is then reported as `refused`. A part that only `root` has is filled, and one that only `from` has is emptied.
   */
  update(request: UpdateRequest, signal: AbortSignal): Promise<UpdateResult>;
  /** What an update of all parts costs. Reads only index chunks, and of the leaves only those of the entries that differ. */
  measureUpdate(from: ChunkId | undefined, root: ChunkId, signal: AbortSignal): Promise<UpdateSize>;
  /** Scans directories without reading any content. */
  measure(selection: TreeSelection, signal: AbortSignal): Promise<TreeMeasure>;
  /** How much content of one snapshot the next has lost. Reads only index chunks. */
  measureLoss(request: LossRequest, signal: AbortSignal): Promise<DataLoss>;
  /** Whether a later snapshot has the lost files of an earlier one again, each at its path. Reads only the index leaves that differ. */
  hasFilesOf(request: FilesRequest, signal: AbortSignal): Promise<boolean>;
  /** The content chunks that an update needs, also those of moved files, which a resumed one writes. An id may occur twice. */
  updateChunks(from: ChunkId, root: ChunkId, signal: AbortSignal): AsyncIterable<readonly ChunkId[]>;
  /**
   * Lets the next capture of `set` skip the files that are not changed from now on, as after a restore. The caller knows that the
   * directories equal `root`, and that nothing writes there yet.
   */
  markUnchanged(set: string, root: ChunkId, parts: readonly DataPart[], signal: AbortSignal): Promise<void>;
  /**
   * Continues the tracking of `set` on a new mount, if its last capture was `root`. The caller knows that the file system is the one
   * of that capture, and that nothing has written to the parts since or does so yet. It waits for a running capture until `signal`
   * aborts. False if the tracking has ended.
   */
  resumeTracking(set: string, root: ChunkId, parts: readonly DataPart[], signal: AbortSignal): Promise<boolean>;
  /** Like `chunksOf`, without the content chunks. */
  indexChunksOf(root: ChunkId, signal: AbortSignal): AsyncIterable<readonly ChunkId[]>;
  /**
   * Yields the root and the ids below it level by level, so a fetching peer can store one batch before it needs the next. Throws
   * not_found with the first missing index chunk. Chunks shared with the earlier snapshot `than` are omitted; only the indexes
   * are compared, so the cost is proportional to the change.
   */
  chunksOf(root: ChunkId, signal: AbortSignal, than?: ChunkId): AsyncIterable<readonly ChunkId[]>;
  /**
   * Stores a snapshot of only these paths (as in `list`), what is below and above them, and the first names of their hard links.
   * It needs only the index of `root`, and shares its content.
   */
  select(root: ChunkId, paths: readonly string[], signal: AbortSignal): Promise<ChunkId>;
  /** Stores snapshots that differ from `roots` only in names. It needs only their roots, and the index of `folders.part`. */
  rename(renaming: TreeRenaming, signal: AbortSignal): Promise<Map<ChunkId, RenamedTree>>;
  /** The snapshot's files in path order. */
  list(root: ChunkId, signal: AbortSignal): AsyncIterable<readonly TreeFile[]>;
  read(root: ChunkId, path: string, signal: AbortSignal): AsyncIterable<Uint8Array>;
  /**
   * Keeps one thread up for a minute, as starting it takes longer than a small restore. Cheap to repeat. With the size of a restore
   * that is about to begin, it also starts the further threads for that.
   */
  prewarm(sizeBytes?: number): Promise<void>;
  parts(root: ChunkId, signal: AbortSignal): Promise<readonly string[]>;
  /**
   * Yields a file or a whole directory in tree order: each entry, then its content in pieces that add up to `sizeBytes`. `path`
   * is as in `list`; a part's name selects that part, and '' everything. Yields nothing for an unknown path. A list
   * selects just those entries.
   */
  walk(root: ChunkId, path: WalkedPath, signal: AbortSignal): AsyncIterable<TreeEntry | Uint8Array>;
  /** The differences in name order. Contents and link targets count; owners, modes and times do not. */
  changes(older: ChunkId, newer: ChunkId, signal: AbortSignal): AsyncIterable<readonly TreeChange[]>;
  /** Compares the directories with a snapshot byte by byte. Returns a description of the first difference, or ''. */
  difference(root: ChunkId, parts: readonly DataPart[], signal: AbortSignal): Promise<string>;
  /** Validates the index and decrypts every chunk that a restore would need. It cannot find what only a file system would refuse. */
  readAll(root: ChunkId, signal: AbortSignal): Promise<void>;
  /**
   * Compares directories that should equal a snapshot with it, by content, and durably repairs damaged files in place. Parts of
   * the snapshot that are not in `parts` are skipped. Nothing else may write there meanwhile.
   */
  repair(root: ChunkId, parts: readonly DataPart[], options: RepairOptions, signal: AbortSignal): Promise<RepairResult>;
  /**
   * Reads files from the disk and compares them with a snapshot. One that cannot be read differs. Without `written`, a file whose
   * size or modification time has changed is skipped, so the directories may be in use.
   */
  checkFiles(request: FileCheckRequest, signal: AbortSignal): Promise<FileCheckResult>;
  /** Compares a snapshot with directories that may be in use, skipping entries that changed after it. Uses no cache. */
  compareLive(request: LiveRequest, signal: AbortSignal): Promise<LiveFindings>;
  close(): Promise<void>;
}

export interface UpdateRequest extends Pick<RestoreOptions, 'set' | 'background' | 'skipsOtherParts'> {
  readonly from: ChunkId;
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
  /**
   * No restore can take its place, so the amount of difference is no reason to refuse; a missing chunk or an entry that is not as
   * `from` says still is. Throws disk_full before any change if the net growth does not fit. An abort throws at the next step.
   */
  readonly isOnlyWay?: boolean | undefined;
  /**
   * An update between the same snapshots was interrupted, also by a power cut. Implies `isOnlyWay`, but checks neither the entries
   * nor the free space, and writes moved files again. `refused` then means that this attempt changed nothing.
   */
  readonly isResumed?: boolean | undefined;
  /** Called about once a second, and at the end. The total is 0 until the update is planned. */
  readonly onProgress?: OnBytes | undefined;
}

export interface LossRequest {
  readonly from: ChunkId;
  readonly root: ChunkId;
  /** Files that were modified since this time (ms since 1970) are young. */
  readonly settledBefore: number;
  /** So are those that have other content in this earlier snapshot. */
  readonly reference?: ChunkId;
  /** `root` may have been captured without the scan cache of `from`. */
  readonly isReread: boolean;
}

export interface UpdateSize {
  /** The entries that differ. */
  readonly entries: number;
  /** The content to write, without that of files which are moved. */
  readonly writeBytes: number;
  /** The net change of disk use with blocks of 4 KiB. Can be negative. */
  readonly growthBytes: number;
  /** Net. Can be negative. */
  readonly addedInodes: number;
}

export interface UpdateResult {
  /** Why nothing was changed. */
  readonly refused?: string;
  /** So much differs that a restore into empty directories is faster than reusing these and checking them. */
  readonly isMostlyNew?: boolean;
}

export interface RepairOptions {
  /** Accepts changes that may be deliberate: files with a new modification time, extra files, modes and owners. */
  readonly keepEdits: boolean;
  /** One thread at low priority. */
  readonly background: boolean;
  /** Content whose chunk cannot be loaded counts as unchecked, unless its hash shows it to be damaged. Otherwise either is an error. */
  readonly skipLostChunks?: boolean;
  /** Compares only the files between these positions in the snapshot's restore cost, such as a `RestoreResult.backgroundEnd`. */
  readonly start?: number;
  readonly end?: number;
}

export interface RepairResult {
  /** Paths as in TreeFile. */
  readonly repaired: readonly string[];
  /** A difference that needs a new restore, such as a missing or an extra file; empty if there is none. */
  readonly mismatch: string;
  /** A part whose index is lost counts as one. */
  readonly uncheckedFiles: number;
  readonly bytes: number;
  /** Spent reading the pieces of large files from the disk, summed over the threads. */
  readonly readMs: number;
}

export interface FileCheckRequest {
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
  /** Files, directories or whole parts, named as in TreeFile. */
  readonly paths: readonly string[];
  /** Rewrites the files that differ. Nothing else may write there meanwhile. */
  readonly repairs?: boolean;
  /** The directories were just updated from `from`. So much of that difference is read too. */
  readonly written?: { readonly from: ChunkId; readonly maxBytes: number };
  /** Gives the stored form of a chunk that is not on this machine. */
  readonly fetch: (id: ChunkId) => Promise<Uint8Array>;
}

export interface FileCheckResult {
  /** The files that differ and were not repaired, and the first `MAX_DIFFERING` of them. */
  readonly count: number;
  readonly paths: readonly string[];
  readonly repaired: number;
  readonly readBytes: number;
}

export interface LiveRequest {
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
  /** Just before the capture began. */
  readonly since: Instant;
  /** Of the files that the snapshot has, only those in this part of its restore cost are examined. Directories always are. */
  readonly part?: CheckPart;
  readonly skipsContent?: boolean;
  readonly bytesPerSecond?: number;
  /** For a snapshot of which only the index is here. It gives the stored form of a chunk that no hash shows to be equal. */
  readonly fetch?: (id: ChunkId) => Promise<Uint8Array>;
}

/** In ms, by two kernel clocks: the one that file times come from, and the monotonic one that all threads share. */
export interface Instant {
  readonly wall: number;
  readonly mono: number;
}

export interface RestoreOptions {
  /** The data set being restored, so that its next snapshot reads only what changed. Give it only if nothing writes there yet. */
  readonly set?: string;
  /**
   * Directories on the same file system that hold an unmodified restore of an earlier snapshot. Matching files are moved from
   * there, so the cost is proportional to the change. The directories are unusable afterwards.
   */
  readonly former?: { readonly root: ChunkId; readonly parts: readonly DataPart[] } | undefined;
  /** Resolves when all chunks have arrived. The restore may start on those already here, and fails if this rejects. */
  readonly download?: Promise<unknown>;
  /** One thread at low priority, because no replica is waiting. */
  readonly background?: boolean;
  /** When this aborts, a background restore continues from where it is, on all threads and at high priority. */
  readonly hurry?: AbortSignal | undefined;
  /** Receives a function that returns how much a background restore has written, from 0 to 1. */
  readonly onStart?: ((progress: () => number) => void) | undefined;
  /** A `repair` will follow, which then needs no chunks for the intact files. */
  readonly cachesHashes?: boolean;
  /** Leaves out the snapshot's parts that are not in `parts`. Otherwise they are an error. */
  readonly skipsOtherParts?: boolean;
}

export interface RestoreResult extends DataSize {
  /** The position up to which it was written in the background. */
  readonly backgroundEnd?: number;
}

export interface TreeEntry extends TreeFile {
  readonly uid: number;
  readonly gid: number;
  /** The target of a symbolic link. */
  readonly target: string;
  /** The path of an earlier entry that is the same file. No content follows. */
  readonly hardLinkTo?: string;
  /** Only for a file with holes: the ranges whose content follows. They start and end at multiples of 512, or at the file's end. */
  readonly extents?: readonly Extent[];
  readonly xattrs?: readonly Xattr[];
}

/** Per file. Further holes count as zeros. */
export const MAX_EXTENTS = 1_000_000;

export interface Extent {
  readonly offset: number;
  readonly length: number;
}

export interface Xattr {
  /** One character per byte. */
  readonly name: string;
  readonly value: Uint8Array;
}

export interface TreeChange {
  /** As in TreeFile. */
  readonly path: string;
  readonly change: 'added' | 'removed' | 'changed';
  readonly sizeBytes: number;
  readonly wasBytes: number;
}

/**
 * The chunks of large files that are durable in the store already, by marker: a random UUID. On disk, such a file has its size and
 * metadata, but only the marker at its start.
 */
export type StoredContents = ReadonlyMap<string, readonly { readonly chunk: ChunkId; readonly length: number }[]>;

/** Tracking ends this long after a set's last capture. */
export const TRACKED_IDLE_MS = 15 * 60_000;

/** What has changed since a snapshot of parts that are on a block device of their own. It holds across crashes and machines. */
export interface Baseline {
  readonly root: ChunkId;
  /** Before the capture of `root` began, in ms since 1970. Every later change has a later time, if its time has reached the disk. */
  readonly sinceMs: number;
  /** The ranges of the device that may have been written since before that capture, in order and without overlaps. */
  readonly written: readonly Extent[];
}

export interface TreeSelection {
  readonly parts: readonly DataPart[];
  /**
   * Only these entries of a part, named as in TreeFile without the part. List their directories too. A capture's `previous` must be
   * null, or have had the same paths.
   */
  readonly paths?: readonly string[] | undefined;
  /** Entries that are left out and never touched, named in the same way. Not with `tracking`. */
  readonly excluded?: readonly string[] | undefined;
}

export interface TreeMeasure {
  readonly sizeBytes: number;
  /** If two scans give the same, nothing was changed between them. Absent if a change is too recent to prove that. */
  readonly fingerprint?: string;
}

export interface TreeRenaming {
  readonly roots: readonly ChunkId[];
  /** The new names of parts, by their present ones. */
  readonly parts: ReadonlyMap<string, string>;
  /** In this part, every name at the top begins with `from`, which is replaced. */
  readonly folders: { readonly part: string; readonly from: string; readonly to: string };
}

export interface RenamedTree {
  readonly root: ChunkId;
  /** Those that the former snapshot lacks. */
  readonly chunks: readonly ChunkId[];
}

export interface CaptureRequest extends TreeSelection {
  /** Names the data set, which selects its scan cache on this machine. */
  readonly set: string;
  /** The last snapshot of this set that was taken or restored here. With null, everything is read. */
  readonly previous: ChunkId | null;
  /** Only for data that nothing writes. */
  readonly stored?: StoredContents | undefined;
  /**
   * Files that are not read, because each has the content of a file in the local snapshot `root`. `paths` maps the former to the
   * latter, both named as in TreeFile without the part. Only for one part that nothing writes.
   */
  readonly unchanged?: { readonly root: ChunkId; readonly paths: ReadonlyMap<string, string> } | undefined;
  /**
   * `use` examines only what changed since `previous`, where events prove that the rest has not. `keep` examines everything, and
   * goes on collecting events. `continue` is like `use`, but neither starts tracking nor makes the periodic full scan. Only for data
   * that its writer cannot reach by another name.
   */
  readonly tracking?: 'use' | 'keep' | 'continue' | undefined;
  /** Takes the place of the scan cache if that is missing or from another mount. Needs `previous`, and its own index here. */
  readonly baseline?: Baseline | undefined;
  /** The file system holds little else than the parts, so tracking may watch all of it. */
  readonly ownsFileSystem?: boolean | undefined;
  /**
   * Receives every chunk that the capture makes, and this machine stores only the index. The receiver must have the chunks of
   * `previous` already; nothing here checks that. With `previous: null` it gets all chunks.
   */
  readonly send?: SendChunks | undefined;
  /** On a thread that no backup waits for, because `send` may take days. */
  readonly background?: boolean;
  /**
   * After reading for this long, or longer if the scan was slow, the capture may end with a checkpoint (`Capture.unreadBytes`).
   * It does so only between files.
   */
  readonly stepMs?: number | undefined;
  /** Undefined for data that nothing writes. After `maxMs` the replica is resumed by force and the capture fails with `busy`. */
  readonly freeze?: { pause(): Promise<void>; resume(): Promise<void>; readonly maxMs: number };
  /** Makes the pause coincide with those of other captures, from the step `prepared` on. Needs `freeze`. */
  readonly meeting?: Meeting | undefined;
}

/** Called for one batch at a time. The callee owns the buffers. */
export type SendChunks = (batch: readonly StoredBytes[]) => Promise<void>;

export interface Capture {
  readonly root: ChunkId;
  readonly files: number;
  readonly sizeBytes: number;
  /** Counts sockets, devices, mount points and subvolumes, which snapshots omit. */
  readonly leftOut?: number;
  /** The part of `files` and `sizeBytes` that is process memory, if any is. */
  readonly memory?: DataSize;
  /** Stored size of the chunks that were new to this store. */
  readonly newBytes: number;
  readonly newChunks: number;
  /**
   * Set if this is only a checkpoint: it lacks files, shows no one instant, and must never become a backup. A capture that has it
   * as `previous` reads the rest. `sizeBytes` is the size of all the data, including this.
   */
  readonly unreadBytes?: number;
  /** It shows the data at the moment at which all members of its `meeting` were paused. */
  readonly isCommon?: boolean;
  /** Only the tracked changes were examined. */
  readonly isTracked?: boolean;
  /** Set after a full scan of many files: its duration, without the reading of content. */
  readonly scanMs?: number;
  /** The longest pause; 0 when nothing was written meanwhile, so that none was needed. */
  readonly pauseMs: number;
  /** The snapshot is complete, but the files could not be flushed: after a restart of the machine they may be older than it. */
  readonly flushError?: string | undefined;
}

export interface TreeFile {
  /** `PART/path/to/file`, with names that are not UTF-8 escaped as \xNN. */
  readonly path: string;
  readonly kind: 'file' | 'directory' | 'link' | 'other';
  readonly sizeBytes: number;
  readonly mode: number;
  readonly modifiedAt: number;
  /** Equal digests mean equal content, but not the reverse: a large file's digest also depends on where it was cut into chunks. */
  readonly digest: string;
}

export type WalkedPath = string | string[];

import type { LiveFindings } from '../model/backup-checks.ts';
import type { ChunkId, DataPart, DataSize } from '../model/backups.ts';

export type { DataPart };

/**
 * Directory trees in and out of the chunk store, on worker threads: nothing heavy runs on the agent's own thread.
 * A snapshot's root chunk and the index chunks below it name every file (name bytes, mode, owner, times, links, xattrs, holes)
 * and its content chunks.
 */
export interface DataTrees {
  /**
   * Snapshots the parts as they are at one instant: reads while the replica runs, pauses it, reads what changed, resumes it, and only
   * then chunks what was read last. Files that the `previous` snapshot of this machine has unchanged are not read again. All its
   * chunks, and the files that it was read from, are durable here when it resolves. `freeze.resume` is called whatever happens.
   */
  capture(request: CaptureRequest, signal: AbortSignal): Promise<Capture>;
  /**
   * Lays a snapshot into the parts' directories, which must be empty or not there; exact in bytes, owner, modes, links, holes,
   * xattrs and times; nothing can land outside them. Every chunk must be here already, or on its way (`coming`). Content is durable when
   * it resolves.
   */
  restore(
    root: ChunkId,
    parts: readonly DataPart[],
    signal: AbortSignal,
    options?: RestoreOptions,
  ): Promise<{ readonly files: number; readonly sizeBytes: number }>;
  /**
   * Ids below a root (itself first), level by level: index chunks before what they name, so that a fetching peer can ask for a
   * batch, store it, and go on. Throws not_found naming the first index chunk that is not here. `than`: what an earlier snapshot
   * shares with it is left out (found by its index alone, so the cost is in the change).
   */
  chunksOf(root: ChunkId, signal: AbortSignal, than?: ChunkId): AsyncIterable<readonly ChunkId[]>;
  /** Files of a snapshot in order of their paths, for listings and comparisons. */
  list(root: ChunkId, signal: AbortSignal): AsyncIterable<readonly TreeFile[]>;
  /** One file's content. */
  read(root: ChunkId, path: string, signal: AbortSignal): AsyncIterable<Uint8Array>;
  /**
   * The threads of a restore run for a minute from now on, so that one begins at once: starting them takes longer than a small one.
   * Cheap when they do.
   */
  prewarm(): Promise<void>;
  /** Names of a snapshot's parts. */
  parts(root: ChunkId, signal: AbortSignal): Promise<readonly string[]>;
  /**
   * A file, or a directory with all below it, in the order of the tree: each entry, then its content in pieces (`sizeBytes` in all).
   * `path` as in `list`; a part's name is all of that part, empty everything. Yields nothing where there is no such path.
   */
  walk(root: ChunkId, path: string, signal: AbortSignal): AsyncIterable<TreeEntry | Uint8Array>;
  /** What differs in `newer`, in the order of the names. Contents and links count; owners, modes and times do not. */
  changes(older: ChunkId, newer: ChunkId, signal: AbortSignal): AsyncIterable<readonly TreeChange[]>;
  /** Compares what stands in the parts' directories with a snapshot, byte by byte: the first difference in plain words, or empty. */
  difference(root: ChunkId, parts: readonly DataPart[], signal: AbortSignal): Promise<string>;
  /**
   * Compares directories that should equal a snapshot with it, by content, and durably repairs damaged files in place. Parts of the
   * snapshot that are not in `parts` are skipped. Nobody may write there meanwhile.
   */
  repair(root: ChunkId, parts: readonly DataPart[], options: RepairOptions, signal: AbortSignal): Promise<RepairResult>;
  /** Compares a snapshot with directories that may be in use, as far as they have not changed since. Uses no cache. */
  compareLive(request: LiveRequest, signal: AbortSignal): Promise<LiveFindings>;
  close(): Promise<void>;
}

export interface RepairOptions {
  /** Accepts what somebody may have done on purpose: changes that modification times show, further files, modes and owners. */
  readonly keepEdits: boolean;
  /** One thread at low priority, reading from the disk instead of the page cache. */
  readonly background: boolean;
  /** Content whose chunk cannot be loaded counts as unchecked; otherwise that is an error. */
  readonly skipLostChunks?: boolean;
}

export interface RepairResult {
  /** Paths as in TreeFile. */
  readonly repaired: readonly string[];
  /** A difference that needs a new restore, such as a missing or an extra file; empty if there is none. */
  readonly mismatch: string;
  /** A part whose index is lost counts as one. */
  readonly uncheckedFiles: number;
  /** Read from the files. */
  readonly bytes: number;
}

export interface LiveRequest {
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
  /** Just before the capture began. */
  readonly since: Instant;
  /** The share of the content that is read, from 0 to 1. */
  readonly contentShare: number;
  readonly bytesPerSecond?: number;
}

/** By the kernel's own clocks, in ms: the one that file times come from, and the monotonic one that all threads share. */
export interface Instant {
  readonly wall: number;
  readonly mono: number;
}

export interface RestoreOptions {
  /** The data set that it will be: its next snapshot reads what was changed since only. To be given where nobody writes there yet. */
  readonly set?: string;
  /**
   * Directories beside them in which an earlier snapshot stands as it was laid out. What is the same is moved from there, so that the cost
   * is in the change; they are worth nothing afterwards.
   */
  readonly former?: { readonly root: ChunkId; readonly parts: readonly DataPart[] } | undefined;
  /** All chunks are here when it resolves. What is here before may be laid out before; the restore fails as it does. */
  readonly download?: Promise<unknown>;
}

export interface TreeEntry extends TreeFile {
  readonly uid: number;
  readonly gid: number;
  /** Where a link leads. */
  readonly target: string;
}

export interface TreeChange {
  /** As in TreeFile. */
  readonly path: string;
  readonly change: 'added' | 'removed' | 'changed';
  readonly sizeBytes: number;
  readonly wasBytes: number;
}

export interface CaptureRequest {
  /** Names the data set: where the memory of its last snapshot on this machine is kept. */
  readonly set: string;
  readonly parts: readonly DataPart[];
  /** The last snapshot taken or restored here as that set; null: everything is read. */
  readonly previous: ChunkId | null;
  /** Undefined for data that nobody writes. A resume is forced after `maxMs` even if the reading is not done: then the capture fails with `busy`. */
  readonly freeze?: { pause(): Promise<void>; resume(): Promise<void>; readonly maxMs: number };
}

export interface Capture {
  readonly root: ChunkId;
  readonly files: number;
  readonly sizeBytes: number;
  /** Sockets, devices, mount points and subvolumes, which no snapshot has. */
  readonly leftOut?: number;
  /** The part of `files` and `sizeBytes` that is process memory, if any is. */
  readonly memory?: DataSize;
  /** Chunks that were not in this store before, in stored form. */
  readonly newBytes: number;
  readonly newChunks: number;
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
  /** Equal digests: equal content. A large file that was written in place may have another than a new one of the same content. */
  readonly digest: string;
}

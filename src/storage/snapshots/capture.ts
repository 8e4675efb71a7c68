import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { ChunkFiles } from '../../ports/chunks.ts';
import type { Capture, DataPart } from '../../ports/data-trees.ts';
import { Contents, type ContentChunker, PACKED_BYTES } from './contents.ts';
import { changesIn, flushChanges } from './flush-changes.ts';
import { withHighPriority } from './priority.ts';
import { IndexWriter, type PartTree } from './index-writer.ts';
import { loadScanCache, type ScanCache, type Mounts, emptyScanCache, saveScanCache } from './scan-cache.ts';
import { mountIdentity } from './mount-identity.ts';
import { PausedReader } from './paused-reader.ts';
import { readerOf } from './read-at.ts';
import { loadRestoreCache } from './restore-cache.ts';
import { close, type FileStat, flushFilesystem, openFile, statAt, writeDirtyPages, xattrsOf } from './system-calls.ts';
import {
  changedSince,
  checkLayerSize,
  isKeptXattr,
  isSettled,
  type Scan,
  scanTree,
  newScan,
  newNode,
  UNSCANNED,
  sameStat,
  OpenPath,
  type Piece,
  type TreeNode,
} from './tree.ts';

// One snapshot, on a worker thread:
//   look, read what changed; again while much changes; if a look finds nothing, that was the instant: no pause at all
//   else pause, read what changed since into memory, resume
//   make sure that what was not looked at during the pause had not changed before it; else again, looking at that too
//   store what was read last, write the index, flush
//
// So a pause is as long as what changes is large, not as the data is. What is written all over is compared as a whole in the second
// pause, if that takes little time; in the last one it looks at everything.

/** Reading ahead of the pause ends when a round of it took less than this: what changes meanwhile is read as fast in the pause. */
const SHORT_ROUND_MS = 100;
/** Or more than this share of the one before: then it is as long as what is written during it, and another gains nothing. */
const STEADY_SHARE = 0.5;
const MAX_ROUNDS = 5;
const MAX_PAUSES = 4;
/** One pause of a capture ends when reading took so long, and is tried again: what held the machine up is mostly over by then. */
export const SHORT_PAUSE_MS = 350;
/** Up to so many files a pause looks at all of them: some 4 us each. */
const FEW_FILES = 10_000;
/** Of large files a pause compares so much, some 50 ms; beyond that, only where they were written lately. */
const COMPARED_BYTES = 256 * 1024 * 1024;
/** If that did not do, since they are written all over, the next pause compares so much: 150 ms a GB where the machine has time. */
const COMPARED_AGAIN_BYTES = 1536 * 1024 * 1024;
/** From so many files on one flush of the filesystem is cheaper than one for each. */
const MANY_FILES = 64;

export interface CaptureJob {
  readonly parts: readonly DataPart[];
  readonly previous: ChunkId | null;
  readonly cachePath: string;
  readonly stagingDir: string;
  readonly canPause: boolean;
  /** Most that a container's writable layer may take on disk. */
  readonly layerBytes: number;
}

/** What the agent's thread does for a capture between two steps of it. */
export type Stage =
  | { readonly ask: 'pause' }
  | { readonly ask: 'resume' }
  | { readonly ask: 'nothing'; readonly captured: Omit<Capture, 'pauseMs'> };

interface OpenPart extends PartTree {
  readonly path: string;
}

type ReadFiles = (todo: readonly TreeNode[], open: OpenPath, part: OpenPart) => void;

/**
 * Stops at each stage until the next is asked for: then the copy is paused, or runs again. `guard` is called between small steps
 * and throws when the capture is to end, as it does once the pause has ended by force.
 */
export function* captureTrees(
  job: CaptureJob,
  chunks: ChunkFiles,
  chunker: ContentChunker,
  guard: () => void,
  clock: () => number = () => performance.now(),
): Generator<Stage, void, undefined> {
  const mounts: Mounts = new Map(job.parts.map(({ name, path }) => [name, mountIdentity(path)]));
  const loaded =
    job.previous === null ? undefined : loadScanCache(job.cachePath, job.previous, mounts, (id) => chunks.has(id));
  const cache = loaded ?? loadRestoreCache(job, chunks, guard) ?? emptyScanCache();
  const deadline = new Deadline(guard, clock);
  const contents = new Contents(chunks, chunker, cache.tagKey, deadline.guard);
  const run = new CaptureRun(job, cache, contents, deadline.guard, loaded === undefined);
  try {
    let limitMs = SHORT_PAUSE_MS;
    for (let pauses = 1; !run.readRunning(); ) {
      yield { ask: 'pause' };
      const isRead = deadline.within(limitMs, () => withHighPriority(() => run.readPaused(pauses)));
      yield { ask: 'resume' };
      // Too late, and what was read last was read from a running copy.
      guard();
      if (!isRead) limitMs = Number.POSITIVE_INFINITY;
      else if (run.wasUnchanged()) break;
      else pauses++;
    }
    yield { ask: 'nothing', captured: run.finish(cache, mounts, chunks) };
  } finally {
    chunks.abandon();
    run.close();
  }
}

/** Ends work that takes too long, between small steps of it. */
class Deadline {
  readonly #clock: () => number;
  #endsAt = Number.POSITIVE_INFINITY;
  readonly guard: () => void;

  constructor(guard: () => void, clock: () => number) {
    this.#clock = clock;
    this.guard = () => {
      guard();
      if (clock() > this.#endsAt) throw TOO_LONG;
    };
  }

  /** False when it was ended. */
  within(ms: number, work: () => void): boolean {
    this.#endsAt = this.#clock() + ms;
    try {
      work();
      return true;
    } catch (error) {
      if (error === TOO_LONG) return false;
      throw error;
    } finally {
      this.#endsAt = Number.POSITIVE_INFINITY;
    }
  }
}

const TOO_LONG = new Error('the pause takes too long');

class CaptureRun {
  readonly #job: CaptureJob;
  readonly #contents: Contents;
  readonly #guard: () => void;
  readonly #paused: PausedReader;
  readonly #parts: readonly OpenPart[];
  readonly #small = Buffer.allocUnsafeSlow(PACKED_BYTES);
  /** What changed lately, and will be looked at in the pause. */
  readonly #suspects = new Set<TreeNode>();
  /** What was looked at in the pause, and what was not and is to be checked after it. */
  #seen: ReadonlySet<TreeNode> | undefined;
  #files = 0;
  #readMs = 0;
  #isFirst: boolean;
  /** Something was looked at anew: worth remembering even where the snapshot is the same. */
  #isCacheStale: boolean;

  constructor(job: CaptureJob, cache: ScanCache, contents: Contents, guard: () => void, isCacheStale: boolean) {
    this.#isCacheStale = isCacheStale;
    this.#job = job;
    this.#contents = contents;
    this.#guard = guard;
    this.#paused = new PausedReader(contents, guard, job.stagingDir, cache.tagKey);
    this.#isFirst = cache.root === null;
    this.#parts = job.parts.map(({ name, path }) => ({
      name,
      path,
      root: cache.parts.find((p) => p.name === name)?.root ?? newNode('', undefined, UNSCANNED),
    }));
  }

  /** True when everything known is of one instant already. */
  readRunning(): boolean {
    this.#paused.forget();
    this.#seen = undefined;
    const read: ReadFiles = (todo, open, part) => {
      const began = performance.now();
      this.#readRunning(todo, open, part);
      this.#readMs += performance.now() - began;
    };
    for (let round = 0, before = Number.POSITIVE_INFINITY; round < MAX_ROUNDS; round++, before = this.#readMs) {
      this.#readMs = 0;
      const { changed, unsure, seen, files } = this.#scan(read);
      this.#files = files;
      // Where nobody writes, nothing was written within the last tick either.
      if (changed === 0 && (unsure === 0 || !this.#job.canPause)) return true;
      // Of a first snapshot everything is new: that says nothing about what is written now.
      if (this.#isFirst) this.#contents.fresh.clear();
      else for (const node of seen) this.#suspects.add(node);
      this.#isFirst = false;
      // One more look may do without a pause; of many files it takes too long.
      const isShort = this.#readMs < SHORT_ROUND_MS && (round > 0 || files > FEW_FILES);
      const isEnough = isShort || this.#readMs > STEADY_SHARE * before;
      if (isEnough && this.#job.canPause) break;
    }
    if (this.#job.canPause) return false;
    throw new TaskOrgError('busy', 'the data changes although nothing should write it', {
      retryable: true,
      hint: 'find out which process outside the task writes there',
    });
  }

  /** `pauses`: this one included. */
  readPaused(pauses: number): void {
    const everything = pauses === MAX_PAUSES;
    const only = everything || this.#files <= FEW_FILES ? undefined : this.#suspects;
    let left = everything ? Number.POSITIVE_INFINITY : pauses === 1 ? COMPARED_BYTES : COMPARED_AGAIN_BYTES;
    const isDeferred = (piece: Piece, at: number): boolean => {
      // What a restore laid out is compared with its chunk, once, which takes longer.
      const isSlow = pauses === 1 && piece.tag === undefined && piece.chunk !== null;
      // The beginning is where a file says of itself that it is being written.
      if ((left <= 0 || isSlow) && at > 0 && !this.#contents.fresh.has(piece)) return true;
      left -= piece.length;
      return false;
    };
    const { seen } = this.#scan((todo, open) => this.#paused.read(todo, open, isDeferred), only);
    if (only !== undefined) this.#seen = seen;
  }

  /** Whether all that the pause took to be unchanged was so: it still is now, after the pause. */
  wasUnchanged(): boolean {
    let unchanged = this.#paused.wasUnchanged();
    const seen = this.#seen;
    if (seen === undefined) return unchanged;
    for (const part of this.#parts) {
      const open = new OpenPath(part.root, part.path);
      try {
        for (const node of changedSince(part.root, open, this.#guard, seen)) {
          unchanged = false;
          this.#suspects.add(node);
        }
      } finally {
        open.close();
      }
    }
    return unchanged;
  }

  #scan(read: ReadFiles, only?: ReadonlySet<TreeNode>): Scan {
    const all = newScan(only);
    for (const part of this.#parts) {
      const open = new OpenPath(part.root, part.path);
      const scan = { ...newScan(only), seen: all.seen };
      try {
        scanTree(part.root, open, this.#guard, scan);
        if (part.name === 'layer') checkLayerSize(part.root, this.#job.layerBytes);
        all.changed += scan.changed;
        all.unsure += scan.unsure;
        all.files += scan.files;
        read(scan.todo, open, part);
      } finally {
        // Also where a pause was given up meanwhile: the next look finds it recorded already.
        if (scan.changed + scan.unsure > 0) this.#isCacheStale = true;
        open.close();
      }
    }
    return all;
  }

  #readRunning(todo: readonly TreeNode[], open: OpenPath, part: OpenPart): void {
    const many = todo.length > MANY_FILES;
    let settledAt = Date.now();
    if (many) flushFilesystem(open.fd(part.root) as number);
    const linked = new Map<number, TreeNode>();
    for (const node of todo) {
      this.#guard();
      // A file of several names is read once.
      const twin = linked.get(node.stat.inode);
      if (twin?.known && sameStat(twin.stat, node.stat)) {
        node.content = twin.content;
        node.xattrs = twin.xattrs;
        node.known = true;
        continue;
      }
      // Not surely the same: compared with it, so that what is equal is not stored again under this name.
      node.content ??= twin?.content;
      if (node.stat.links > 1) linked.set(node.stat.inode, node);
      this.#withFile(node, open, (fd, directory) => {
        if (!many) {
          settledAt = Date.now();
          writeDirtyPages(fd);
        }
        const stat = statAt(fd, '') as FileStat;
        if (stat.inode !== node.stat.inode || stat.kind !== 'file') return;
        node.stat = stat;
        node.xattrs = xattrsOf(directory, node.name, isKeptXattr);
        node.content = this.#contentNow(fd, node);
        // Else the next look finds it again.
        node.known = isSettled(stat, settledAt) && lengthOf(node) === stat.size;
      });
    }
  }

  #contentNow(fd: number, node: TreeNode): TreeNode['content'] {
    const { size } = node.stat;
    const read = readerOf(fd);
    if (size <= PACKED_BYTES)
      return this.#contents.pack(this.#small.subarray(0, read(this.#small.subarray(0, size), 0)), node.content);
    const before = this.#contents.isFragmented(node.content, size) ? undefined : node.content;
    return this.#contents.storeStretches(this.#contents.compare(fd, node.stat, before), read);
  }

  #withFile(node: TreeNode, open: OpenPath, use: (fd: number, directory: number) => void): boolean {
    const directory = node.parent === undefined ? undefined : open.fd(node.parent);
    const fd = directory === undefined ? undefined : openFile(directory, node.name);
    if (fd === undefined || directory === undefined) return false;
    try {
      use(fd, directory);
      return true;
    } finally {
      close(fd);
    }
  }

  finish(cache: ScanCache, mounts: Mounts, chunks: ChunkFiles): Omit<Capture, 'pauseMs'> {
    const contents = this.#contents;
    this.#paused.store();
    contents.settle();
    const index = new IndexWriter((bytes) => contents.store(bytes), cache.leaves);
    const changes = this.#parts.map(changesIn);
    const written = index.write(this.#parts);
    chunks.flush();
    const flushError = written.root === this.#job.previous ? undefined : flushChanges(changes);
    if (this.#isCacheStale)
      saveScanCache(
        this.#job.cachePath,
        {
          root: written.root,
          parts: this.#parts,
          leaves: index.leaves,
          tagKey: cache.tagKey,
        },
        mounts,
      );
    return { ...written, newBytes: contents.newBytes, newChunks: contents.newChunks, flushError };
  }

  close(): void {
    this.#paused.close();
  }
}

const lengthOf = (node: TreeNode): number => node.content?.pieces.reduce((sum, piece) => sum + piece.length, 0) ?? 0;

import type { ChunkId, DataPart } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import type { MeetingAnswer } from '#model/instants.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type { Capture, CaptureRequest } from '#ports/data-trees.ts';
import type { ChangeTracker } from './change-tracker.ts';
import { lengthOf, omitUnread } from './checkpoint.ts';
import { closing, closingFd } from './closing.ts';
import { type Contents, type ContentChunker, PACKED_BYTES } from './contents.ts';
import { changesIn, flushChanges } from './flush-changes.ts';
import { unchangedContents } from './index-cache.ts';
import { IndexWriter, type PartTree } from './index-writer.ts';
import { scannedPaths } from './measure.ts';
import { type ScanCache, type Mounts, saveScanCache } from './scan-cache.ts';
import type { PartWatch } from './part-watch.ts';
import { PausedReader } from './paused-reader.ts';
import { readerOf } from './read-at.ts';
import { removeSegments, type SegmentedCache, saveSegmentedCache } from './segmented-cache.ts';
import { type FileStat, flushFilesystem, openFile, statAt, writeDirtyPages, xattrsOf } from './system-calls.ts';
import { TrackedScan } from './tracked-scan.ts';
import {
  changedSince,
  checkLayerSize,
  isKeptXattr,
  isSettled,
  MANY_CHANGES,
  type Scan,
  scanTree,
  newScan,
  sameStat,
  OpenPath,
} from './tree.ts';
import { UNSCANNED, pathOf, type Piece, TreeNode } from './tree-node.ts';

// The steps of one capture, which capture.ts puts in order.

/** Reading before the pause stops after a round shorter than this, because the pause can read the new changes just as fast. */
const SHORT_ROUND_MS = 100;
/** It also stops after a round longer than this share of the previous one: reading then only keeps up with the writes. */
const STEADY_SHARE = 0.5;
const MAX_ROUNDS = 5;
const MAX_PAUSES = 4;
/** Up to this many files, a pause checks all of them, at about 4 us each. */
const FEW_FILES = 10_000;
/** The first pause compares this much of large files (about 50 ms). Beyond it, only recently written pieces are compared. */
const COMPARED_BYTES = 256 * 1024 * 1024;
/** If the first pause missed changes, later ones compare this much (150 ms per GB on an idle machine). */
const COMPARED_AGAIN_BYTES = 1536 * 1024 * 1024;
/** Above this many files, one flush of the file system is cheaper than one per file. */
const MANY_FILES = 64;
/** A step reads for at least this many times the duration of its scan, which the next step repeats. */
const STEP_SCANS = 10;
/** Of a marker in `StoredContents`. */
const MARKER_BYTES = 36;

export interface CaptureJob {
  readonly parts: readonly DataPart[];
  readonly previous: ChunkId | null;
  readonly paths?: readonly string[] | undefined;
  readonly excluded?: readonly string[] | undefined;
  readonly stored?: CaptureRequest['stored'];
  readonly unchanged?: CaptureRequest['unchanged'];
  readonly tracking?: CaptureRequest['tracking'];
  readonly baseline?: CaptureRequest['baseline'];
  readonly stepMs?: number | undefined;
  readonly ownsFileSystem?: boolean | undefined;
  readonly cachePath: string;
  readonly stagingDir: string;
  readonly canPause: boolean;
  /** It is a member of a common instant, and may share its thread with other members. */
  readonly isCommon?: boolean;
  /** Other captures may run on the thread between its stages. */
  readonly sharesThread?: boolean;
  /** The disk may refuse writes, so no cache is saved and a failed flush does not stop the reading. Needs data without a writer. */
  readonly isStreamed?: true;
  /** Limit on the disk usage of a container's writable layer. */
  readonly layerBytes: number;
}

export interface CaptureContext {
  readonly job: CaptureJob;
  readonly mounts: Mounts;
  readonly chunks: ChunkFiles;
  readonly chunker: ContentChunker;
  readonly guard: () => void;
  readonly clock: () => number;
  readonly tracker: ChangeTracker | undefined;
  /** The main thread's answer to the last stage. */
  readonly answer: () => MeetingAnswer;
}

export interface CaptureStart {
  readonly cache: ScanCache;
  /** The same cache, if only the tracked changes are examined. */
  readonly tracked?: SegmentedCache;
  /** The chunks that the cache names. Only a new snapshot restarts their grace period, so unchanged data causes no write. */
  readonly reused?: ReadonlySet<ChunkId>;
  /** The cache must be saved even if nothing has changed. */
  readonly isStale: boolean;
  /** By `CaptureContext.clock`, before the cache was loaded. Absent: the capture makes no checkpoint. */
  readonly begunAt?: number;
}

interface OpenPart extends PartTree {
  readonly path: string;
}

type ReadFiles = (todo: readonly TreeNode[], open: OpenPath, part: OpenPart) => void;

export class CaptureRun {
  readonly #ctx: CaptureContext;
  readonly #start: CaptureStart;
  readonly #job: CaptureJob;
  readonly #contents: Contents;
  readonly #guard: () => void;
  readonly #paused: PausedReader;
  readonly #parts: readonly OpenPart[];
  /** One for each part, or none. */
  readonly #trackedScans: readonly TrackedScan[];
  readonly #small = Buffer.allocUnsafeSlow(PACKED_BYTES);
  /** Entries that changed recently, which the pause checks. */
  readonly #suspects = new Set<TreeNode>();
  /** Entries that the pause checked; the others are checked after it. Undefined if it checked all. */
  #seen: ReadonlySet<TreeNode> | undefined;
  readonly #paths: ReadonlySet<string> | undefined;
  readonly #excluded: ReadonlySet<string> | undefined;
  readonly #unchanged: ReadonlyMap<string, TreeNode['content']>;
  #files = 0;
  /** The number of entries that the scans have found changed, or could not prove unchanged. */
  changes = 0;
  /** The time spent waiting for other members, which does not count as scanning. */
  waitedMs = 0;
  #allReadMs = 0;
  #readMs = 0;
  /** When the reading ends for a checkpoint. It is set once the first file is about to be read. */
  #stepEndsAt: number | undefined;
  /** The files that a checkpoint leaves to the next step. */
  readonly #unread: TreeNode[] = [];
  #isFirst: boolean;
  /** Something was scanned again, so the cache is worth saving even if the snapshot is the same. */
  #isCacheStale: boolean;

  constructor(ctx: CaptureContext, start: CaptureStart, contents: Contents) {
    const { job, guard, tracker } = ctx;
    const { cache, tracked } = start;
    this.#ctx = ctx;
    this.#start = start;
    this.#isCacheStale = start.isStale;
    this.#trackedScans = tracked?.parts.map((tree, i) => new TrackedScan(tree, tracker?.watches[i] as PartWatch)) ?? [];
    this.#job = job;
    this.#paths = scannedPaths(job.paths);
    this.#excluded = scannedPaths(job.excluded);
    this.#unchanged = unchangedContents(job, ctx.chunks);
    this.#contents = contents;
    this.#guard = guard;
    this.#paused = new PausedReader(contents, guard, job.stagingDir, cache.tagKey);
    this.#isFirst = cache.root === null;
    this.#parts = job.parts.map(({ name, path }) => ({
      name,
      path,
      root: cache.parts.find((p) => p.name === name)?.root ?? new TreeNode('', undefined, UNSCANNED),
    }));
  }

  /** Reads while the replica runs. Returns true if no pause is needed: the recorded tree is consistent, or is a checkpoint. */
  readRunning(): boolean {
    this.#paused.forget();
    this.#seen = undefined;
    const read: ReadFiles = (todo, open, part) => {
      const began = performance.now();
      this.#readRunning(todo, open, part);
      this.#readMs += performance.now() - began;
      this.#allReadMs += performance.now() - began;
    };
    for (let round = 0, before = Number.POSITIVE_INFINITY; round < MAX_ROUNDS; round++, before = this.#readMs) {
      this.#readMs = 0;
      const { changed, unsure, seen, files } = this.#scan(read, false);
      this.#files = files;
      this.changes += changed + unsure;
      if (this.isCheckpoint) return true;
      // What changes from now on must be caught up with, so further checkpoints might never end.
      this.#stepEndsAt = Number.POSITIVE_INFINITY;
      // Without a writer, an entry with a very recent time cannot have been written again within the same tick.
      if (changed === 0 && (unsure === 0 || !this.#job.canPause)) return true;
      // In a first snapshot everything is new, which says nothing about what is being written now. Nor does a new mount or an import.
      if (this.#isFirst) this.#contents.fresh.clear();
      else if (seen.size <= MANY_CHANGES) for (const node of seen) this.#suspects.add(node);
      this.#isFirst = false;
      // A second scan may avoid the pause, but takes too long with many files.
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

  get isCheckpoint(): boolean {
    return this.#unread.length > 0;
  }

  /** `pauses` counts this one too. */
  readPaused(pauses: number): void {
    const everything = pauses === MAX_PAUSES;
    const only = everything || this.#files <= FEW_FILES ? undefined : this.#suspects;
    let left = everything ? Number.POSITIVE_INFINITY : pauses === 1 ? COMPARED_BYTES : COMPARED_AGAIN_BYTES;
    const isDeferred = (piece: Piece, at: number): boolean => {
      // A restored piece has no tag yet. Its first comparison loads its chunk, which is slow.
      const isSlow = pauses === 1 && piece.tag === undefined && piece.chunk !== null;
      // The first piece is always compared, because a file's header is where a write in progress shows.
      if ((left <= 0 || isSlow) && at > 0 && !this.#contents.fresh.has(piece)) return true;
      left -= piece.length;
      return false;
    };
    const { seen } = this.#scan((todo, open) => this.#paused.read(todo, open, isDeferred), true, only);
    if (only !== undefined) this.#seen = seen;
  }

  /** True if everything that the pause skipped is unchanged now, and so was unchanged during the pause. */
  wasUnchanged(): boolean {
    let unchanged = this.#paused.wasUnchanged();
    const seen = this.#seen;
    if (seen === undefined) return unchanged;
    for (const part of this.#parts)
      closing(new OpenPath(part.root, part.path), (open) => {
        for (const node of changedSince(part.root, open, this.#guard, seen)) {
          unchanged = false;
          this.#suspects.add(node);
        }
      });
    return unchanged;
  }

  /** A tracked scan counts no `files`, so a pause checks all that it would. */
  #scan(read: ReadFiles, isPaused: boolean, only?: ReadonlySet<TreeNode>): Scan {
    const all = newScan(only);
    for (const [i, part] of this.#parts.entries()) {
      const open = new OpenPath(part.root, part.path);
      const scan = { ...newScan(only), seen: all.seen, paths: this.#paths, excluded: this.#excluded };
      try {
        const tracked = this.#trackedScans[i];
        if (tracked === undefined) scanTree(part.root, open, this.#guard, scan);
        else tracked.scan(open, this.#guard, scan, isPaused || !this.#job.canPause);
        if (part.name === 'layer') checkLayerSize(part.root, this.#job.layerBytes);
        all.changed += scan.changed;
        all.unsure += scan.unsure;
        all.files += scan.files;
        read(scan.todo, open, part);
      } finally {
        // Also for an abandoned pause: the tree is already updated, so the next scan would not notice the change.
        if (scan.changed + scan.unsure > 0) this.#isCacheStale = true;
        open.close();
      }
    }
    return all;
  }

  #readRunning(todo: readonly TreeNode[], open: OpenPath, part: OpenPart): void {
    const many = todo.length > MANY_FILES;
    let settledAt = Date.now();
    if (many && !this.#job.isStreamed) flushFilesystem(open.fd(part.root) as number);
    const linked = new Map<number, TreeNode>();
    for (const node of todo) {
      this.#guard();
      if (this.#isStepOver()) {
        this.#unread.push(node);
        continue;
      }
      // A hard-linked file is read once.
      const twin = linked.get(node.stat.inode);
      if (twin?.known && sameStat(twin.stat, node.stat)) {
        node.content = twin.content;
        node.xattrs = twin.xattrs;
        node.known = true;
        continue;
      }
      // The file may have changed since its other name was read. Comparing with that content avoids storing equal data twice.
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
        // If it is not known, the next scan reads it again.
        node.known = isSettled(stat, settledAt) && lengthOf(node) === stat.size;
      });
    }
  }

  #isStepOver(): boolean {
    const [{ stepMs }, { begunAt }] = [this.#job, this.#start];
    if (stepMs === undefined || begunAt === undefined) return false;
    const now = this.#ctx.clock();
    if (this.#stepEndsAt !== undefined) return now >= this.#stepEndsAt;
    this.#stepEndsAt = now + (stepMs && Math.max(stepMs, STEP_SCANS * (now - begunAt)));
    return false;
  }

  #contentNow(fd: number, node: TreeNode): TreeNode['content'] {
    const unchanged = this.#unchanged.size > 0 && this.#unchanged.get(printable(pathOf(node)));
    if (unchanged) return unchanged;
    const { size } = node.stat;
    const read = readerOf(fd);
    if (size <= PACKED_BYTES)
      return this.#contents.pack(this.#small.subarray(0, read(this.#small.subarray(0, size), 0)), node.content);
    const stored = this.#job.stored?.get(
      this.#small.toString('latin1', 0, read(this.#small.subarray(0, MARKER_BYTES), 0)),
    );
    if (stored) return { pieces: stored.map((piece) => ({ ...piece, from: 0, tag: undefined })), digest: undefined };
    const before = this.#contents.isFragmented(node.content, size) ? undefined : node.content;
    const partly = this.#start.cache.partlyWritten?.get(node);
    const unwritten = partly && sameStat(partly.stat, node.stat) ? partly.unwritten : undefined;
    const isUnchanged = (piece: Piece, at: number): boolean =>
      unwritten?.has(piece) || this.#contents.isUnchanged(fd, at, piece);
    return this.#contents.storeStretches(this.#contents.compare(fd, node.stat, before, isUnchanged), read);
  }

  #withFile(node: TreeNode, open: OpenPath, use: (fd: number, directory: number) => void): void {
    const directory = node.parent === undefined ? undefined : open.fd(node.parent);
    const fd = directory === undefined ? undefined : openFile(directory, node.name);
    if (fd !== undefined && directory !== undefined) closingFd(fd, () => use(fd, directory));
  }

  finish(): Omit<Capture, 'pauseMs'> {
    const { job, mounts, chunks } = this.#ctx;
    const { cache, tracked, reused = [] } = this.#start;
    const contents = this.#contents;
    this.#paused.store();
    contents.settle();
    const unread = this.isCheckpoint ? omitUnread(this.#parts, this.#unread) : undefined;
    // Events say nothing about the files that a checkpoint has not read, so the next capture must scan everything.
    const tracker = unread ? undefined : this.#ctx.tracker;
    if (tracked === undefined) tracker?.afterFullScan(job, this.#parts, this.#guard);
    const index = new IndexWriter((bytes) => contents.store(bytes, job.previous), cache.leaves);
    const changes = this.#parts.map(changesIn);
    const written = index.write(tracked?.parts ?? this.#parts);
    if (written.root !== job.previous)
      for (const id of reused)
        if (!chunks.has(id))
          throw new TaskOrgError('busy', `chunk ${id} was removed during the snapshot`, { retryable: true });
    chunks.flush();
    const flushError = written.root === job.previous ? undefined : flushChanges(changes);
    const saved = { root: written.root, tagKey: cache.tagKey };
    const isWatched = Boolean(tracker?.watches.length);
    const isDue = (this.#isCacheStale || (isWatched && tracked === undefined)) && !job.isStreamed;
    // A cache in one piece would be in memory several times over.
    if (isDue && (isWatched || this.#files > FEW_FILES))
      saveSegmentedCache(job.cachePath, { ...saved, mounts }, index.segments, tracked);
    else if (isDue) {
      saveScanCache(job.cachePath, { ...saved, parts: this.#parts, leaves: index.leaves }, mounts);
      removeSegments(job.cachePath);
    }
    const { begunAt } = this.#start;
    const scanMs =
      begunAt === undefined ? undefined : Math.max(0, this.#ctx.clock() - begunAt - this.#allReadMs - this.waitedMs);
    tracker?.end(written.root, scanMs);
    const { newBytes, newChunks } = contents;
    return {
      ...written,
      newBytes,
      newChunks,
      flushError,
      ...(scanMs !== undefined && this.#files > FEW_FILES && { scanMs }),
      ...(tracked && { isTracked: true }),
      ...(unread && { unreadBytes: unread.bytes, sizeBytes: written.sizeBytes + unread.omittedBytes }),
    };
  }

  close(): void {
    this.#paused.close();
  }
}

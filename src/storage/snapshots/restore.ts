import { ftruncateSync, mkdirSync, statfsSync, writeSync } from 'node:fs';
import { type ChunkId, type DataPart, LAYER_PARTS } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ChunkFiles, ChunkLoader } from '#ports/chunks.ts';
import { closing, closingFd } from './closing.ts';
import { Directories } from './directories.ts';
import {
  type Entry,
  firstPathOf,
  dataBytes,
  isLarge,
  cachedEntriesOf,
  LoadedChunks,
  type Piece,
  piecesOf,
  readRoot,
  splitPath,
  targetOf,
} from './index-reader.ts';
import { PACKED_BYTES } from './contents.ts';
import { type Former, FormerFiles, type Reused, type Target, reusedBytes, withFormer } from './reusing.ts';
import { PIECE, type Part } from './snapshot-format.ts';
import {
  beginWriting,
  close,
  createFile,
  flushFilesystem,
  makeDirectory,
  makeFifo,
  makeHardLink,
  makeLink,
  makeWhiteout,
  moveFile,
  namesIn,
  openForWriting,
  punchHole,
  setMode,
  setOwner,
  setTime,
  setXattr,
  textOf,
} from './system-calls.ts';
import { isKeptXattr } from './tree.ts';

// Restores a snapshot into empty directories in three steps:
// 1. `prepare` (one worker): validate the whole index, check free space, create the directories and large files.
// 2. `fill` (all workers): small files are divided by chunk, so that each chunk is loaded once; pieces of large files in turn.
// 3. `finish` (one worker): create links and fifos, apply directory metadata deepest first, and flush the file system.
// Links are created last, nothing is written through one, and nothing that exists is overwritten.

/** Writeback of a large file is started after this many bytes. */
const WRITE_BEHIND_BYTES = 8 * 1024 * 1024;

/** Creating a file takes about as long as writing this much. */
const FILE_COST_BYTES = 16 * 1024;

/** The work of a restore, in bytes. A *position* in a snapshot is the cost of the files and pieces before it, in tree order. */
export const restoreCost = ({ files, sizeBytes }: RestoredTree): number => sizeBytes + files * FILE_COST_BYTES;
export const costOf = ({ kind, size }: Entry): number => (kind === 'file' ? size + FILE_COST_BYTES : 0);

const isRoot = process.getuid?.() === 0;

export interface RestoreJob {
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
  /** An earlier restore whose matching files may be reused. */
  readonly former?: Former | undefined;
  /** No replica is waiting for it. */
  readonly background?: boolean | undefined;
  readonly cachesHashes?: boolean | undefined;
  readonly skipsOtherParts?: boolean | undefined;
  /** Everything before this position has been written. */
  readonly from?: number;
  /** For a single worker: shared memory that receives the position that it has reached. */
  readonly reached?: Float64Array;
}

export interface RestoredTree {
  readonly files: number;
  readonly sizeBytes: number;
}

/** `reuses` is true if files were moved from `job.former`. Only then may `fill` be given `former`. */
export function prepare(job: RestoreJob, chunks: ChunkLoader): RestoredTree & { readonly reuses: boolean } {
  const fresh = targetsOf(job, chunks);
  const { targets, bytes, reuses } = planReuse(fresh, job.former, chunks);
  let files = 0;
  let sizeBytes = 0;
  // The whole index is read before any entry is created, so a broken or hostile one leaves nothing behind.
  for (const [i, { part, path }] of targets.entries()) {
    let neededBytes = -(bytes[i] ?? 0);
    let inodes = 0;
    for (const entry of entries(chunks, part)) {
      inodes++;
      if (entry.kind !== 'directory' && entry.kind !== 'more') files++;
      if (entry.kind === 'file') sizeBytes += entry.size;
      neededBytes += dataBytes(entry);
    }
    mkdirSync(path, { recursive: true, mode: 0o700 });
    checkFreeSpace(path, neededBytes, inodes);
  }
  for (const target of targets) {
    const { part, path, former } = target;
    const at = new Directories(path);
    const files = new FormerFiles(chunks, target);
    const from = former && new Directories(former.path);
    try {
      if (namesIn(at.fd('')).length > 0)
        throw new TaskOrgError('already_exists', `${path} is not empty`, {
          hint: 'data is restored into empty directories only',
        });
      for (const entry of entries(chunks, part)) {
        if (entry.kind === 'directory' && entry.path !== '') makeDirectory(at.fd(entry.directory), entry.name);
        const reused = entry.kind === 'file' ? files.of(entry) : undefined;
        if (reused !== undefined)
          reuse(entry, reused, (from as Directories).fd(entry.directory), at.fd(entry.directory));
        if (entry.kind !== 'file' || reused !== undefined || !isLarge(entry)) continue;
        closingFd(createFile(at.fd(entry.directory), entry.name), (fd) => ftruncateSync(fd, entry.size));
      }
    } finally {
      at.close();
      from?.close();
    }
  }
  return { files, sizeBytes, reuses };
}

/** If anything is wrong with the earlier restore, none of it is reused. */
function planReuse(fresh: readonly Target[], former: Former | undefined, chunks: ChunkLoader) {
  if (former !== undefined)
    try {
      const targets = withFormer(fresh, former, chunks);
      return { targets, bytes: targets.map((target) => reusedBytes(target, chunks)), reuses: true };
    } catch {}
  return { targets: fresh, bytes: [], reuses: false };
}

function reuse(entry: Entry, { was, isWhole }: Reused, from: number, into: number): void {
  moveFile(from, entry.name, into, entry.name);
  if (isWhole) {
    // `finish` applies the metadata of large files.
    const hasMetadata =
      isLarge(entry) ||
      (['mode', 'uid', 'gid', 'mtime', 'mtimeNs'] as const).every((key) => entry[key] === was.entry[key]);
    if (!hasMetadata) applyMetadata(entry, into, entry.name);
    return;
  }
  setMode(into, entry.name, 0o600);
  closingFd(openForWriting(into, entry.name), (fd) => ftruncateSync(fd, entry.size));
}

/** Does one of `shares` workers' share of the writing. */
export function fill(
  job: RestoreJob,
  chunks: ChunkLoader,
  share: number,
  shares: number,
  guard: () => void,
  hashes?: Pick<ChunkFiles, 'rememberPiece'>,
): void {
  const loaded = new LoadedChunks(chunks);
  const load: Load = (chunk, from, length) => loaded.piece(chunk, from, length);
  const loadHashed = hashes === undefined ? load : cachingHashes(loaded, hashes);
  let position = 0;
  for (const target of withFormer(targetsOf(job, chunks), job.former, chunks)) {
    const { part, path } = target;
    const at = new Directories(path);
    const files = new FormerFiles(chunks, target);
    const large = new LargeFile(at, loadHashed, job);
    try {
      for (const leaf of cachedEntriesOf(chunks, part)) {
        for (const entry of leaf) {
          const reused = entry.kind === 'file' ? files.of(entry) : undefined;
          const start = position;
          position += costOf(entry);
          if (entry.kind === 'more') large.write(entry, share, shares, guard);
          else if (entry.kind === 'file' && isLarge(entry)) {
            large.begin(entry, reused, start);
            large.write(entry, share, shares, guard);
          } else if (entry.kind === 'file' && start >= (job.from ?? 0)) {
            // A packed file has its digest in the index.
            if (reused === undefined && shareOf(entry, shares) === share)
              writeSmall(entry, at, entry.size > PACKED_BYTES ? loadHashed : load);
            job.reached?.fill(position);
          }
          guard();
        }
      }
    } finally {
      large.close();
      at.close();
    }
  }
}

export type Load = LoadedChunks['piece'];

export const cachingHashes =
  (loaded: LoadedChunks, hashes: Pick<ChunkFiles, 'rememberPiece'>): Load =>
  (chunk, from, length) => {
    const bytes = loaded.piece(chunk, from, length);
    hashes.rememberPiece(chunk, from, bytes);
    return bytes;
  };

/** Returns the time of the last change to a file, in ms since 1970, taken before the flush. */
export function finish(job: RestoreJob, chunks: ChunkLoader): number {
  const targets = targetsOf(job, chunks);
  for (const { part, path } of targets) {
    const at = new Directories(path);
    const other = new Directories(path);
    const directories: Entry[] = [];
    const links: Entry[] = [];
    try {
      for (const entry of entries(chunks, part)) {
        if (entry.kind === 'directory') directories.push(entry);
        else if (entry.kind === 'link' || entry.kind === 'same') links.push(entry);
        else if (entry.kind === 'fifo' || entry.kind === 'whiteout') {
          const make = entry.kind === 'fifo' ? makeFifo : makeWhiteout;
          make(at.fd(entry.directory), entry.name);
          applyMetadata(entry, at.fd(entry.directory), entry.name);
        } else if (entry.kind === 'file' && isLarge(entry)) applyMetadata(entry, at.fd(entry.directory), entry.name);
      }
      for (const entry of links) {
        const fd = at.fd(entry.directory);
        if (entry.kind === 'link') {
          makeLink(fd, entry.name, targetOf(entry));
          applyMetadata(entry, fd, entry.name);
        } else {
          const [directory, name] = splitPath(firstPathOf(entry));
          makeHardLink(other.fd(directory), name, fd, entry.name);
        }
      }
      // Directories come last, children first: creating entries changes a directory's times, and its mode may forbid access.
      for (const entry of directories.reverse()) applyMetadata(entry, at.fd(entry.path), '.');
    } finally {
      at.close();
      other.close();
    }
  }
  const touchedAt = Date.now();
  for (const { path } of targets) closing(new Directories(path), (at) => flushFilesystem(at.fd('')));
  return touchedAt;
}

function* entries(chunks: ChunkLoader, part: Part): Generator<Entry, void, undefined> {
  for (const leaf of cachedEntriesOf(chunks, part)) yield* leaf;
}

export function targetsOf(
  job: Pick<RestoreJob, 'root' | 'parts' | 'skipsOtherParts'>,
  chunks: ChunkLoader,
): readonly Target[] {
  return readRoot(chunks, job.root).parts.flatMap((part) => {
    const target = job.parts.find((p) => p.name === part.name);
    // The task may be configured to start without its saved layer.
    if (target === undefined && (job.skipsOtherParts || (LAYER_PARTS as readonly string[]).includes(part.name)))
      return [];
    if (target === undefined)
      throw new TaskOrgError('invalid_input', `the snapshot has a part "${part.name}" that the task does not declare`, {
        hint: 'declare a volume of that name, or restore into a task that has it',
      });
    return [{ part, path: target.path }];
  });
}

export function checkFreeSpace(path: string, bytes: number, inodes: number): void {
  const disk = statfsSync(path);
  const free = disk.bavail * disk.bsize;
  // File systems that allocate inodes on demand report 0 of 0.
  if (bytes > free || (disk.files > 0 && inodes > disk.ffree))
    throw new TaskOrgError(
      'disk_full',
      `the data needs ${bytes} bytes and ${inodes} files, ${path} has room for ${free} and ${disk.ffree}`,
      {
        hint: 'free disk space on this machine, or run the task on another',
      },
    );
}

/** Assigns a small file to a worker by the digest of its first chunk, which is effectively random. */
function shareOf({ packedPieces, leaf }: Entry, shares: number): number {
  const digest = leaf.chunks[(packedPieces[PIECE.chunk] ?? 0) - 1];
  return (digest?.[0] ?? 0) % shares;
}

function writeSmall(entry: Entry, at: Directories, load: Load): void {
  const directory = at.fd(entry.directory);
  closingFd(createFile(directory, entry.name), (fd) => {
    let offset = 0;
    let endsInHole = false;
    for (const piece of piecesOf(entry)) {
      endsInHole = piece.chunk === undefined;
      if (piece.chunk !== undefined) writeAll(fd, load(piece.chunk, piece.from, piece.length), offset);
      offset += piece.length;
    }
    if (endsInHole) ftruncateSync(fd, offset);
  });
  applyMetadata(entry, directory, entry.name);
}

export function writeAll(fd: number, bytes: Uint8Array, offset: number): void {
  for (let done = 0; done < bytes.length;) done += writeSync(fd, bytes, done, bytes.length - done, offset + done);
}

/** Writes large files one after another, each from all its rows. */
class LargeFile {
  readonly #at: Directories;
  readonly #load: Load;
  readonly #job: RestoreJob;
  #fd: number | undefined;
  #reused: Reused | undefined;
  /** The previous pieces of a reused file, by offset. */
  #was = new Map<number, Piece>();
  /** The file's position in the snapshot. */
  #start = 0;
  #offset = 0;
  #turn = 0;
  /** Bytes since writeback was last started. */
  #written = 0;
  constructor(at: Directories, load: Load, job: RestoreJob) {
    this.#at = at;
    this.#load = load;
    this.#job = job;
  }

  write(entry: Entry, share: number, shares: number, guard: () => void): void {
    const { from = 0, reached } = this.#job;
    if (this.#reused?.isWhole) return;
    for (const piece of piecesOf(entry)) {
      const position = this.#start + this.#offset;
      if (position >= from && !this.#isOnDisk(piece) && this.#turn++ % shares === share) {
        const fd = this.#fd as number;
        if (piece.chunk === undefined) punchHole(fd, this.#offset, piece.length);
        else writeAll(fd, this.#load(piece.chunk, piece.from, piece.length), this.#offset);
        this.#written += piece.length;
        if (this.#written >= WRITE_BEHIND_BYTES) {
          beginWriting(fd);
          this.#written = 0;
        }
        reached?.fill(position + piece.length);
        guard();
      }
      this.#offset += piece.length;
    }
  }

  begin(entry: Entry, reused: Reused | undefined, start: number): void {
    this.close();
    this.#start = start;
    this.#reused = reused;
    this.#offset = 0;
    this.#was.clear();
    if (reused?.isWhole) return;
    this.#fd = openForWriting(this.#at.fd(entry.directory), entry.name);
    let offset = 0;
    for (const row of reused?.was.rows ?? [])
      for (const piece of piecesOf(row)) {
        this.#was.set(offset, piece);
        offset += piece.length;
      }
  }

  #isOnDisk({ chunk, from, length }: Piece): boolean {
    // A new file starts as one hole.
    if (this.#reused === undefined) return chunk === undefined;
    const was = this.#was.get(this.#offset);
    return was?.chunk === chunk && was?.length === length && (chunk === undefined || was.from === from);
  }

  close(): void {
    if (this.#fd !== undefined) close(this.#fd);
    this.#fd = undefined;
  }
}

/** Sets owner, extended attributes, mode and times, in an order in which no step undoes an earlier one. */
export function applyMetadata(entry: Entry, directory: number, name: string): void {
  const { mode, uid, gid, mtime, mtimeNs, xattrs } = entry;
  if (isRoot) setOwner(directory, name, uid, gid);
  if (entry.kind !== 'link') {
    // A user other than root can set `user.*` attributes only while the entry is writable, so the ACLs and the mode follow them.
    for (let i = xattrs.length - (xattrs.length % 2) - 2; i >= 0; i -= 2) {
      const xattr = textOf(xattrs[i] as Uint8Array);
      if (isKeptXattr(xattr)) setXattr(directory, name, { name: xattr, value: xattrs[i + 1] as Uint8Array });
    }
    // Drops setuid and setgid if the owner cannot be set, or the program would run as this user instead of the recorded one.
    setMode(directory, name, isRoot ? mode : mode & 0o1777);
  }
  setTime(directory, name, mtime, mtimeNs);
}

import {
  type BigIntStats,
  closeSync,
  constants,
  fstatSync,
  lstatSync,
  openSync,
  readdirSync,
  readlinkSync,
  readSync,
} from 'node:fs';
import { rawMountPoints } from '#adapters/host/mounts.ts';
import { CHECK_EXAMPLES, type LiveFindings } from '#model/backup-checks.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import type { LiveRequest } from '#ports/data-trees.ts';
import { compareNames, type FileRows, fileRowsOf } from './comparing.ts';
import { LoadedChunks, partNamed, piecesOf, readRoot } from './index-reader.ts';
import { isDiskDamage } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import type { RemoteContent } from './remote-content.ts';
import { costOf } from './restore.ts';
import { xattrsOf } from './system-calls.ts';
import { isKeptXattr } from './tree.ts';

// Compares a backup with the volume it was taken from, while the replica keeps writing. The directory walk is deliberately separate
// from the capture's and uses no cache, so that a fault in either shows as a difference.
//
// A difference counts only where the file system proves that nothing has changed since the backup began:
// - An entry is unchanged if its ctime is older than that, both before and after it is read.
// - A directory is still at its path if its parent is, and it or its parent is unchanged: a rename changes the ctime of both.

/** File times come from a clock that lags by up to a timer tick. */
export const CLOCK_LAG_MS = 100;
/** The lag on a file system that stores whole seconds. */
const COARSE_LAG_MS = 2000;
const READ_BYTES = 1024 * 1024;
/** What one directory entry costs under the rate limit. */
const ENTRY_BYTES = 8 * 1024;
const BTRFS_SUBVOLUME_INODE = 256n;
const EXAMPLE_PATH_CHARACTERS = 160;
const OPEN_FLAGS = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;
/** The entry was removed or replaced between two calls. */
const RACED = new Set(['ENOENT', 'ENOTDIR', 'ELOOP', 'ENXIO', 'EINVAL', 'EAGAIN']);
const MISSING = 'is missing from the backup';

/** An open directory of the volume. Paths and names are byte strings. */
interface Directory {
  readonly fd: number;
  readonly path: string;
  readonly device: bigint;
  /** It is known to have had this path when the backup was taken. */
  readonly isInPlace: boolean;
}

/** `pace` is told the bytes of each step, and may block or throw. */
export function compareLive(
  request: LiveRequest,
  chunks: ChunkLoader,
  pace: (bytes: number) => void,
  remote?: RemoteContent,
): LiveFindings {
  const saved = readRoot(chunks, request.root).parts;
  const comparison = new Comparison(request, new LoadedChunks(remote ?? chunks), pace, remote);
  for (const { name, path } of request.parts) comparison.part(name, path, fileRowsOf(chunks, partNamed(saved, name)));
  return comparison.found;
}

class Comparison {
  readonly found = {
    compared: 0,
    comparedBytes: 0,
    unreadBytes: 0,
    changed: 0,
    missing: 0,
    different: 0,
    unreadable: 0,
    leftOut: 0,
    examples: [] as string[],
    leftOutExamples: [] as string[],
    leftOutDirectories: [] as string[],
  };
  readonly #request: LiveRequest;
  readonly #loaded: LoadedChunks;
  readonly #pace: (bytes: number) => void;
  readonly #remote: RemoteContent | undefined;
  readonly #buffer = Buffer.allocUnsafe(READ_BYTES);
  readonly #mountPoints = new Set(rawMountPoints());
  #since: number;
  #part = { name: '', path: '' };
  #index: Iterator<FileRows, undefined> = [].values();
  #next: FileRows | undefined;
  /** The restore cost of the entries that have been taken from the index. */
  #position = 0;

  constructor(
    request: LiveRequest,
    loaded: LoadedChunks,
    pace: (bytes: number) => void,
    remote: RemoteContent | undefined,
  ) {
    this.#remote = remote;
    this.#request = request;
    this.#loaded = loaded;
    this.#pace = pace;
    this.#since = request.since.wall;
  }

  part(name: string, path: string, index: Iterator<FileRows, undefined>): void {
    const fd = openSync(path, OPEN_FLAGS | constants.O_DIRECTORY);
    try {
      this.#part = { name, path: readlinkSync(`/proc/self/fd/${fd}`, 'latin1') };
      this.#index = index;
      this.#next = index.next().value;
      const root = { fd, path: '', device: statOf(fd).dev, isInPlace: true };
      this.#directory(root, this.#next === undefined ? undefined : this.#take());
    } finally {
      closeSync(fd);
    }
  }

  #take(): FileRows {
    const taken = this.#next as FileRows;
    this.#position += costOf(taken.entry);
    this.#next = this.#index.next().value;
    return taken;
  }

  /** Whether the part includes the piece at `offset` of the entry that was taken last. Without `offset`, any of that entry. */
  #isInPart({ entry }: Pick<FileRows, 'entry'>, offset?: number): boolean {
    const { start = 0, end = Number.POSITIVE_INFINITY } = this.#request.part ?? {};
    const from = this.#position - costOf(entry) + (offset ?? 0);
    return from < end && (offset === undefined ? this.#position : from) >= start;
  }

  #isUnchanged({ ctimeNs }: BigIntStats): boolean {
    // If the clock is set back, new writes get times from before the backup.
    const elapsedMs = Number(process.hrtime.bigint()) / 1e6 - this.#request.since.mono;
    this.#since = Math.min(this.#since, Date.now() - elapsedMs);
    const lagMs = ctimeNs % 1_000_000_000n === 0n ? COARSE_LAG_MS : 0;
    return Number(ctimeNs / 1_000_000n) + lagMs + CLOCK_LAG_MS < this.#since;
  }

  #directory(directory: Directory, saved: FileRows | undefined): void {
    const { fd, path, isInPlace } = directory;
    const names = readdirSync(`/proc/self/fd/${fd}`, { encoding: 'latin1' }).sort();
    const before = statOf(fd);
    const difference = saved === undefined ? MISSING : metadataDifference(saved, before, fd, '.');
    const isUnchanged = isInPlace && this.#isUnchanged(statOf(fd));
    if (!isUnchanged) this.found.changed++;
    else this.#result(path, difference);

    const prefix = path === '' ? '' : `${path}/`;
    const skipWhile = (isSkipped: (path: string) => boolean): void => {
      while (this.#next !== undefined && isSkipped(this.#next.entry.path)) {
        this.#pace(0);
        const { entry } = this.#take();
        if (entry.directory !== path) continue;
        if (isUnchanged) this.#result(entry.path, 'is in the backup but not in the volume');
        else this.found.changed++;
      }
    };
    for (const name of names) {
      const child = prefix + name;
      skipWhile((other) => compareNames(other, child) < 0);
      const file = this.#next?.entry.path === child ? this.#take() : undefined;
      const isSkipped = file !== undefined && file.entry.kind !== 'directory' && !this.#isInPart(file);
      this.#pace(isSkipped ? 0 : ENTRY_BYTES);
      if (isSkipped) {
        if (file.entry.kind === 'file') this.found.unreadBytes += file.entry.size;
        continue;
      }
      try {
        this.#entry(directory, name, child, file);
      } catch (error) {
        this.#failed(child, error);
      }
    }
    skipWhile((other) => other.startsWith(prefix));
  }

  #entry(parent: Directory, name: string, path: string, saved: FileRows | undefined): void {
    const at = Buffer.from(`/proc/self/fd/${parent.fd}/${name}`, 'latin1');
    const stat = lstatSync(at, { bigint: true });
    const excluded = this.#exclusion(parent, path, stat);
    // A mounted file, or a bind mount from the same file system, is backed up like any other entry.
    if (excluded !== undefined && (saved === undefined || (stat.isDirectory() && stat.dev !== parent.device))) {
      this.found.leftOut++;
      this.#example(this.found.leftOutExamples, path, `(${excluded})`);
      if (stat.isDirectory()) this.#example(this.found.leftOutDirectories, path, `(${excluded})`);
    } else if (stat.isDirectory()) {
      const fd = openSync(at, OPEN_FLAGS | constants.O_DIRECTORY);
      try {
        const isInPlace = parent.isInPlace && [fd, parent.fd].some((one) => this.#isUnchanged(statOf(one)));
        this.#directory({ fd, path, device: stat.dev, isInPlace }, saved);
      } finally {
        closeSync(fd);
      }
    } else if (!this.#isUnchanged(stat)) this.found.changed++;
    else {
      const difference =
        saved === undefined
          ? MISSING
          : metadataDifference(saved, stat, parent.fd, name) || this.#contentDifference(saved, at);
      const after = lstatSync(at, { bigint: true });
      const isSameFile = after.ino === stat.ino && after.ctimeNs === stat.ctimeNs;
      // In a directory that may have been renamed, a match is still a match, but a difference proves nothing.
      if (isSameFile && (parent.isInPlace || difference === '')) this.#result(path, difference);
      else this.found.changed++;
    }
  }

  /** Why backups leave this entry out, if they do. */
  #exclusion(parent: Directory, path: string, stat: BigIntStats): string | undefined {
    if (stat.isSocket()) return 'socket';
    if (kindOf(stat) === undefined) return 'device';
    if (this.#mountPoints.has(`${this.#part.path}/${path}`)) return 'mount point';
    if (!stat.isDirectory() || stat.dev === parent.device) return undefined;
    return stat.ino === BTRFS_SUBVOLUME_INODE ? 'btrfs subvolume' : 'mount point';
  }

  #contentDifference({ entry, rows }: FileRows, at: Buffer): string {
    if (entry.kind === 'link')
      return readlinkSync(at, 'buffer').equals(entry.digestOrTarget) ? '' : 'has a different target';
    // A hard link's content is compared under its first name.
    if (entry.kind !== 'file') return '';
    const fd = openSync(at, OPEN_FLAGS);
    try {
      let position = 0;
      for (const row of rows)
        for (const piece of piecesOf(row)) {
          const { chunk, from, length } = piece;
          if (this.#request.skipsContent || !this.#isInPart({ entry }, position)) this.found.unreadBytes += length;
          else
            for (let done = 0; done < length; done += READ_BYTES) {
              const size = Math.min(READ_BYTES, length - done);
              this.#pace(size);
              const live = this.#buffer.subarray(0, readSync(fd, this.#buffer, 0, size, position + done));
              const saved = () =>
                chunk === undefined ? Buffer.alloc(size) : this.#loaded.piece(chunk, from + done, size);
              const isConfirmed =
                chunk !== undefined && live.length === length && this.#remote?.confirms(live, piece, entry);
              if (!isConfirmed && !live.equals(saved())) return 'has different content';
              this.found.comparedBytes += size;
            }
          position += length;
        }
      return '';
    } finally {
      closeSync(fd);
    }
  }

  #result(path: string, difference: string): void {
    this.found.compared++;
    if (difference === '') return;
    this.found[difference === MISSING ? 'missing' : 'different']++;
    this.#example(this.found.examples, path, difference);
  }

  /** Rethrows what is not an error of the volume. */
  #failed(path: string, error: unknown): void {
    const { code = '' } = error as NodeJS.ErrnoException;
    if (RACED.has(code)) this.found.changed++;
    else if (isDiskDamage(error) || code === 'EACCES') {
      this.found.unreadable++;
      this.#example(this.found.examples, path, `cannot be read in the volume (${code})`);
    } else throw error;
  }

  #example(list: string[], path: string, text: string): void {
    if (list.length >= CHECK_EXAMPLES) return;
    const shown = `${this.#part.name}/${printable(path)}`.replace(/\p{Cc}/gu, '?');
    const cut = shown.length > EXAMPLE_PATH_CHARACTERS ? `...${shown.slice(-EXAMPLE_PATH_CHARACTERS)}` : shown;
    list.push(`${cut.toWellFormed()} ${text}`);
  }
}

const statOf = (fd: number): BigIntStats => fstatSync(fd, { bigint: true });

function kindOf(stat: BigIntStats): FileRows['entry']['kind'] | undefined {
  if (stat.isFile()) return 'file';
  if (stat.isDirectory()) return 'directory';
  if (stat.isSymbolicLink()) return 'link';
  if (stat.isFIFO()) return 'fifo';
  return stat.isCharacterDevice() && stat.rdev === 0n ? 'whiteout' : undefined;
}

function metadataDifference({ entry }: FileRows, stat: BigIntStats, directory: number, name: string): string {
  const { mode, uid, gid, mtime, mtimeNs, size, xattrs } = entry;
  if (kindOf(stat) !== (entry.kind === 'same' ? 'file' : entry.kind)) return 'has a different type';
  if (stat.isFile() && Number(stat.size) !== size) return 'has a different size';
  if ((Number(stat.mode) & 0o7777) !== mode) return 'has different permissions';
  if (Number(stat.uid) !== uid || Number(stat.gid) !== gid) return 'has a different owner';
  if (stat.mtimeNs !== BigInt(mtime) * 1_000_000_000n + BigInt(mtimeNs)) return 'has a different modification time';
  if (entry.kind === 'same') return '';
  // One direction only: a restore drops the attributes that its file system refuses.
  const isSaved = (key: Buffer, value: Uint8Array): boolean =>
    xattrs.some((one, i) => i % 2 === 0 && key.equals(one) && Buffer.compare(value, xattrs[i + 1] as Uint8Array) === 0);
  const hasAll = xattrsOf(directory, name, isKeptXattr).every((x) => isSaved(Buffer.from(x.name, 'latin1'), x.value));
  return hasAll ? '' : 'has different extended attributes';
}

import { fsyncSync, ftruncateSync, mkdirSync, rmdirSync, unlinkSync } from 'node:fs';
import type { ChunkFiles } from '#ports/chunks.ts';
import { type ChangedEntry, mayHaveUnchangedLinks } from './changed-entries.ts';
import { closing, closingFd } from './closing.ts';
import { Directories } from './directories.ts';
import { type Entry, firstPathOf, LoadedChunks, splitPath, targetOf } from './index-reader.ts';
import { readerOf } from './read-at.ts';
import { applyMetadata, cachingHashes, type Load, writeAll } from './restore.ts';
import {
  createFile,
  dataAfter,
  type FileStat,
  flushFilesystem,
  makeDirectory,
  makeFifo,
  makeHardLink,
  makeLink,
  makeWhiteout,
  moveFile,
  namesIn,
  openFile,
  openForWriting,
  punchHole,
  removeXattr,
  SystemError,
  setMode,
  setTime,
  statAt,
  xattrsOf,
} from './system-calls.ts';
import { childPath } from './tree-node.ts';
import { isKeptXattr } from './tree.ts';
import { claimMove, isInside, moveKeyOf, type PartPlan, type UpdatePlan, wholeBlocks } from './update-plan.ts';

// Turns directories that equal one snapshot into another, in passes over the entries that differ. Each pass gives the same result
// from whatever an interrupted update has left; README.md has the argument. As in restore.ts, every directory is opened from its
// parent, and nothing is written through a symbolic link.

const OWNER_BITS = 0o700;
const COPY_BYTES = 1024 * 1024;

/** `step` is called between steps with the bytes just written, and throws to stop. Returns `touchedAt`, as `finish` does. */
export function applyUpdate({ job, parts }: UpdatePlan, chunks: ChunkFiles, step: (bytes: number) => void): number {
  const load = cachingHashes(new LoadedChunks(chunks), chunks);
  // No snapshot can contain a name that is made of its own id. The update in the other direction must find it too.
  const staging = `.task-org-update-${[job.from, job.root]
    .map((id) => id.slice(-16))
    .sort()
    .join('-')}`;
  // All parts release their space before any takes more.
  for (const pass of ['release', 'fill'] as const)
    for (const part of parts) {
      mkdirSync(part.path, { recursive: true, mode: OWNER_BITS });
      closing(new PartUpdate(part, staging, load, step), (update) => update[pass]());
    }
  const touchedAt = Date.now();
  const flushed = new Set<number | undefined>();
  for (const { path } of parts)
    closing(new Directories(path), (at) => {
      const device = statAt(at.fd(''), '')?.device;
      if (!flushed.has(device)) flushFilesystem(at.fd(''));
      flushed.add(device);
    });
  return touchedAt;
}

/** Lets a user other than root change the entry. The last pass over it sets its mode again. */
function unlock(directory: number, name: string, stat: FileStat | undefined = statAt(directory, name)): void {
  if ((stat?.kind === 'file' || stat?.kind === 'directory') && (stat.mode & OWNER_BITS) !== OWNER_BITS)
    setMode(directory, name, stat.mode | OWNER_BITS);
}

const stagedName = ({ digestOrTarget, size }: Entry, count: number): string =>
  `${Buffer.from(digestOrTarget).toString('hex')}-${size}-${count}`;

class PartUpdate {
  readonly #plan: PartPlan;
  /** A directory at the top of the part, for files that are being moved. */
  readonly #staging: string;
  readonly #load: Load;
  readonly #step: (bytes: number) => void;
  readonly #at: Directories;
  /** For the second path of a move or a hard link. */
  readonly #other: Directories;

  constructor(plan: PartPlan, staging: string, load: Load, step: (bytes: number) => void) {
    this.#plan = plan;
    this.#staging = staging;
    this.#load = load;
    this.#step = step;
    this.#at = new Directories(plan.path, (directory, name) => {
      const stat = statAt(directory, name);
      if (stat?.kind === 'directory') unlock(directory, name, stat);
    });
    this.#other = new Directories(plan.path);
  }

  release(): void {
    unlock(this.#at.fd(''), '.');
    this.#remove(this.#staging);
    if (this.#plan.wanted.size > 0) this.#each((change) => this.#stage(change));
    this.#each((change) => this.#clear(change));
    this.#each((change) => this.#shrink(change));
  }

  fill(): void {
    this.#each((change) => this.#write(change));
    this.#remove(this.#staging);
    /** The directories down to the current entry. Each is finished after its children, as its mode may forbid access to them. */
    const open: { readonly path: string; readonly is?: Entry }[] = [];
    const leaveFor = (path: string | undefined): void => {
      for (let top = open.at(-1); top && (path === undefined || !isInside(path, top.path)); top = open.at(-1)) {
        this.#finishDirectory(top.path, top.is);
        open.pop();
      }
    };
    this.#each(({ path, is }) => {
      leaveFor(path);
      const depth = open.length;
      for (let above = path; above !== (open[depth - 1]?.path ?? '');) {
        [above] = splitPath(above);
        if (above !== open[depth - 1]?.path) open.splice(depth, 0, { path: above });
      }
      if (is?.kind === 'directory') open.push({ path, is });
    });
    leaveFor(undefined);
  }

  close(): void {
    this.#at.close();
    this.#other.close();
  }

  #each(work: (change: ChangedEntry) => void): void {
    for (const change of this.#plan.changes) {
      this.#step(0);
      work(change);
    }
  }

  #stat(path: string): FileStat | undefined {
    const [directory, name] = splitPath(path);
    const fd = this.#at.existing(directory);
    return fd === undefined ? undefined : statAt(fd, name);
  }

  #stagingFd(): number {
    if (this.#other.existing(this.#staging) === undefined) makeDirectory(this.#other.fd(''), this.#staging);
    return this.#other.fd(this.#staging);
  }

  /** Sets a file aside if its content is wanted under another name. */
  #stage(change: ChangedEntry): void {
    const count = claimMove(change, this.#plan.wanted);
    if (count === 0) return;
    const was = change.was as Entry;
    try {
      moveFile(this.#at.fd(was.directory), was.name, this.#stagingFd(), stagedName(was, count));
    } catch (error) {
      // Without room for the name, the file is removed and written again.
      if (!(error instanceof SystemError && error.code === 'ENOSPC')) throw error;
    }
  }

  /** Moves a staged file with this content into place, if there is one that has no other name. */
  #unstage(is: Entry): boolean {
    const [key, { wanted }] = [moveKeyOf(is) ?? -1, this.#plan];
    const staging = wanted.has(key) ? this.#other.existing(this.#staging) : undefined;
    if (staging === undefined) return false;
    const count = (wanted.get(key) as number) + 1;
    wanted.set(key, count);
    if (statAt(staging, stagedName(is, count))?.links !== 1) return false;
    moveFile(staging, stagedName(is, count), this.#at.fd(is.directory), is.name);
    return true;
  }

  /** Removes whatever has the name, unless it can become the new entry. */
  #clear({ path, was, is, isKept }: ChangedEntry): void {
    const stat = this.#stat(path);
    if (stat === undefined || (stat.kind === 'directory' && is?.kind === 'directory')) return;
    const isKeptFile = isKept && is?.kind === 'file' && stat.kind === 'file';
    if (!isKeptFile || stat.size < Math.min(is.size, (was as Entry).size)) this.#remove(path);
  }

  /** With everything below it, but never what is mounted there. The part's own directory is only emptied. */
  #remove(path: string): void {
    const stat = this.#stat(path);
    if (stat === undefined) return;
    const [directory, name] = splitPath(path);
    if (stat.kind === 'directory' && stat.device === statAt(this.#at.fd(directory), '')?.device)
      for (const child of namesIn(this.#at.fd(path))) this.#remove(childPath(path, child));
    if (path === '') return;
    this.#step(0);
    const remove = stat.kind === 'directory' ? rmdirSync : unlinkSync;
    remove(Buffer.from(`/proc/self/fd/${this.#at.fd(directory)}/${name}`, 'latin1'));
  }

  /** Gives a kept file its new size and holes. By now, it has lost all its names that are in the difference. */
  #shrink(change: ChangedEntry): void {
    const { path, was, is, isKept } = change;
    const stat = isKept ? this.#stat(path) : undefined;
    if (is?.kind !== 'file' || stat === undefined) return;
    if (stat.links > 1 && !mayHaveUnchangedLinks(was as Entry, is)) this.#unshare(is, stat.size);
    const directory = this.#at.fd(is.directory);
    unlock(directory, is.name);
    closingFd(openForWriting(directory, is.name), (fd) => {
      for (const { chunk, offset, length } of this.#plan.changes.piecesToWrite(change)) {
        // A hole frees only whole blocks, also at the end of the file.
        const end = offset + length === is.size ? wholeBlocks(is.size) : offset + length;
        if (chunk === undefined) punchHole(fd, offset, end - offset);
      }
      ftruncateSync(fd, is.size);
    });
  }

  /** Replaces a file by a copy, because it has a name outside the part. The copy is flushed, as a resumed update relies on it. */
  #unshare({ directory, name }: Entry, size: number): void {
    const buffer = Buffer.allocUnsafe(COPY_BYTES);
    closingFd(openFile(this.#at.fd(directory), name) as number, (source) =>
      closingFd(createFile(this.#stagingFd(), 'copy'), (copy) => {
        for (let data = dataAfter(source, 0); data !== undefined && data.start < size;) {
          const read = readerOf(source)(buffer.subarray(0, Math.min(COPY_BYTES, data.end - data.start)), data.start);
          writeAll(copy, buffer.subarray(0, read), data.start);
          this.#step(0);
          data = dataAfter(source, data.start + read);
        }
        ftruncateSync(copy, size);
        fsyncSync(copy);
      }),
    );
    moveFile(this.#stagingFd(), 'copy', this.#at.fd(directory), name);
  }

  #write(change: ChangedEntry): void {
    const { path, is } = change;
    if (is === undefined || path === '') return;
    const exists = this.#stat(path) !== undefined;
    const [directory, { name }] = [this.#at.fd(is.directory), is];
    if (is.kind === 'directory') return void (exists || makeDirectory(directory, name));
    if (is.kind === 'same') {
      // The file's first name comes earlier in tree order.
      const [firstDirectory, firstName] = splitPath(firstPathOf(is));
      return void makeHardLink(this.#other.fd(firstDirectory), firstName, directory, name);
    }
    if (is.kind === 'link') makeLink(directory, name, targetOf(is));
    else if (is.kind === 'fifo') makeFifo(directory, name);
    else if (is.kind === 'whiteout') makeWhiteout(directory, name);
    else if (!change.isKept && this.#unstage(is)) unlock(directory, name);
    else
      closingFd(exists ? openForWriting(directory, name) : createFile(directory, name), (fd) => {
        if (!exists) ftruncateSync(fd, is.size);
        for (const { chunk, from, length, offset } of this.#plan.changes.piecesToWrite({ ...change, isKept: exists })) {
          if (chunk === undefined) continue;
          writeAll(fd, this.#load(chunk, from, length), offset);
          this.#step(length);
        }
      });
    replaceMetadata(is, directory, name);
  }

  /** Without `is`, the directory is only above a change. Its former mode and time come from the index, not from the disk. */
  #finishDirectory(path: string, is: Entry | undefined): void {
    const stat = this.#stat(path);
    const entry = stat?.kind === 'directory' ? (is ?? this.#plan.changes.newer.rowAt(path)) : undefined;
    if (stat === undefined || entry === undefined) return;
    const [directory, name] = [this.#at.fd(entry.directory), entry.name || '.'];
    if (is !== undefined) {
      unlock(directory, name, stat);
      replaceMetadata(is, directory, name);
      return;
    }
    const { mtime, mtimeNs } = entry;
    if (stat.mtime !== mtime || stat.mtimeNs !== mtimeNs) setTime(directory, name, mtime, mtimeNs);
    const mode = (stat.mode & ~OWNER_BITS) | (entry.mode & OWNER_BITS);
    if (mode !== stat.mode) setMode(directory, name, mode);
  }
}

function replaceMetadata(entry: Entry, directory: number, name: string): void {
  // The entry may have attributes of the earlier snapshot, or have inherited its directory's default ACL.
  for (const xattr of xattrsOf(directory, name, isKeptXattr)) removeXattr(directory, name, xattr.name);
  applyMetadata(entry, directory, name);
}

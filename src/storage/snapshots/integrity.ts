import { ftruncateSync, readSync } from 'node:fs';
import { isDiskDamage } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { codeOf } from '../chunks/layout.ts';
import { closing } from './closing.ts';
import { type FileRows, fileRowsOf } from './comparing.ts';
import { ContentCheck, type ContentCounts, openUncached } from './content-check.ts';
import { PACKED_BYTES } from './contents.ts';
import { Directories } from './directories.ts';
import { type Entry, firstPathOf, readRoot, splitPath, targetOf } from './index-reader.ts';
import { applyMetadata, costOf, type RestoreJob, writeAll } from './restore.ts';
import {
  close,
  type FileStat,
  flushFilesystem,
  linkTarget,
  namesIn,
  openDirectory,
  openForWriting,
  punchHole,
  removeXattr,
  setMode,
  statAt,
  byteString,
  textOf,
  xattrsOf,
} from './system-calls.ts';
import { isKeptXattr } from './tree.ts';

// Compares directories with the snapshot that they are supposed to equal, by content, and repairs damaged files in place.
// Unchanged timestamps prove nothing here: a disk that rots changes none.

/** Threads take turns on a large file in stripes of this size. */
const STRIPE_BYTES = 16 * 1024 * 1024;
/** Files that are opened before their comparison, so that the disk reads many small ones at once. */
const OPEN_AHEAD = 64;
const BLOCK_BYTES = 4096;
const isRoot = process.getuid?.() === 0;

export interface IntegrityJob extends Pick<RestoreJob, 'root' | 'parts'> {
  /** See `RepairOptions`. */
  readonly keepEdits: boolean;
  readonly background: boolean;
  readonly skipLostChunks: boolean;
  readonly start: number;
  readonly end: number;
  /** Limits the comparison to the files that are too large for a pack, or to all other entries. */
  readonly only?: 'large' | 'small';
}

export interface Findings extends ContentCounts {
  /** Entries that `repair` can correct, as `PART/path` byte strings. */
  readonly damaged: string[];
  /** The first difference that needs a new restore; empty if there is none. */
  mismatch: string;
}

export const hasMtimeOf = (stat: FileStat, entry: Entry): boolean =>
  stat.mtime === entry.mtime && stat.mtimeNs === entry.mtimeNs;
const nameOf = (entry: Entry): string => (entry.path === '' ? '.' : entry.name);

/** Does one of `shares` threads' share of the comparison. Changes nothing. */
export function inspect(
  job: IntegrityJob,
  chunks: ChunkFiles,
  share: number,
  shares: number,
  guard: () => void,
): Findings {
  const found: Findings = { damaged: [], mismatch: '', uncheckedFiles: 0, bytes: 0, readMs: 0 };
  const contents = new ContentCheck(chunks, job.skipLostChunks, found, guard);
  let position = 0;
  for (const part of readRoot(chunks, job.root).parts) {
    const path = job.parts.find(({ name }) => name === part.name)?.path;
    if (path === undefined) continue;
    const top = openDirectory(undefined, byteString(path));
    if (top === undefined) {
      found.mismatch ||= `${part.name} is missing`;
      continue;
    }
    close(top);
    closing(new PartCheck(job, part.name, path, contents, found), (check) => {
      let index = 0;
      for (const file of fileRowsOf(chunks, part)) {
        guard();
        const [turn, start] = [index++, position];
        position += costOf(file.entry);
        check.visit(
          file,
          (offset) =>
            start + offset >= job.start &&
            start + offset < job.end &&
            (turn + Math.floor(offset / STRIPE_BYTES)) % shares === share,
          position >= job.start && start < job.end,
        );
      }
      check.leaveUntil(undefined);
      check.compareOpened(0);
    });
  }
  return found;
}

interface OpenDirectory {
  readonly path: string;
  /** Names on disk that the snapshot has not mentioned so far. */
  readonly unseen: Set<string>;
  readonly device: number;
  /** Its modification time shows that names were added or removed. */
  readonly isEdited: boolean;
}

interface OpenFile {
  readonly file: FileRows;
  readonly fd: number;
  readonly isMine: (offset: number) => boolean;
}

class PartCheck {
  readonly #job: IntegrityJob;
  readonly #part: string;
  readonly #at: Directories;
  readonly #linked: Directories;
  readonly #contents: ContentCheck;
  readonly #found: Findings;
  readonly #open: OpenDirectory[] = [];
  readonly #opened: OpenFile[] = [];

  constructor(job: IntegrityJob, part: string, path: string, contents: ContentCheck, found: Findings) {
    this.#job = job;
    this.#part = part;
    this.#at = new Directories(path);
    this.#linked = new Directories(path);
    this.#contents = contents;
    this.#found = found;
  }

  /** Call in tree order. `isMine` selects the offsets of the file that this thread reads. */
  visit(file: FileRows, isMine: (offset: number) => boolean, isInRange: boolean): void {
    const { entry } = file;
    if (entry.path !== '') {
      this.leaveUntil(entry.directory);
      // Its directory is missing or unreadable, which has been noted.
      if (this.#open.at(-1)?.path !== entry.directory) return;
      this.#open.at(-1)?.unseen.delete(entry.name);
    }
    const isWanted = isInRange && this.#job.only !== (entry.size > PACKED_BYTES ? 'small' : 'large');
    if (entry.kind !== 'directory' && (!isWanted || (entry.size <= STRIPE_BYTES && !isMine(0)))) return;
    try {
      this.#compare(file, isMine);
    } catch (error) {
      this.#onUnreadable(entry, error, isMine);
    }
    this.compareOpened(OPEN_AHEAD);
  }

  /** Compares the content of all opened files but the last `keep`. */
  compareOpened(keep: number): void {
    while (this.#opened.length > keep) {
      const { file, fd, isMine } = this.#opened.shift() as OpenFile;
      try {
        const [first] = this.#contents.damagedPieces(file, fd, isMine);
        if (first !== undefined) this.#found.damaged.push(`${this.#part}/${file.entry.path}`);
      } catch (error) {
        this.#onUnreadable(file.entry, error, isMine);
      } finally {
        close(fd);
      }
    }
  }

  #onUnreadable(entry: Entry, error: unknown, isMine: (offset: number) => boolean): void {
    if (codeOf(error) === 'EACCES') this.#found.uncheckedFiles += Number(isMine(0));
    else if (isDiskDamage(error)) this.#mismatch(entry.path, 'is unreadable');
    else throw error;
  }

  /** Finishes the directories that do not contain `directory`; all of them for undefined. */
  leaveUntil(directory: string | undefined): void {
    for (let top = this.#open.at(-1); top !== undefined; top = this.#open.at(-1)) {
      if (directory !== undefined && (top.path === '' || `${directory}/`.startsWith(`${top.path}/`))) return;
      this.#open.pop();
      for (const name of this.#job.keepEdits ? [] : top.unseen) {
        const stat = statAt(this.#at.fd(top.path), name);
        // No snapshot holds sockets, devices or mounted directories.
        if (stat !== undefined && stat.kind !== 'special' && (stat.kind !== 'directory' || stat.device === top.device))
          this.#mismatch(top.path === '' ? name : `${top.path}/${name}`, 'is not in the backup');
      }
    }
  }

  #compare(file: FileRows, isMine: (offset: number) => boolean): void {
    const { entry } = file;
    const { keepEdits } = this.#job;
    const directory = this.#at.fd(entry.directory);
    const stat = statAt(directory, nameOf(entry));
    const structuralDifference = this.#structuralDifference(entry, directory, stat);
    if (stat === undefined || structuralDifference !== '') {
      if (!keepEdits || this.#open.at(-1)?.isEdited !== true) this.#mismatch(entry.path, structuralDifference);
      return;
    }
    const isEdited = !hasMtimeOf(stat, entry);
    if (entry.kind === 'same') return;
    if (entry.kind === 'file' && isEdited) {
      if (!keepEdits) this.#mismatch(entry.path, 'was modified');
      return;
    }
    const isDamaged =
      (!keepEdits && isMine(0) && !hasAttributes(entry, directory, stat)) ||
      (entry.kind === 'file' && stat.size !== entry.size);
    if (isDamaged) this.#found.damaged.push(`${this.#part}/${entry.path}`);
    const fd = entry.kind === 'file' && !isDamaged ? openUncached(directory, file) : undefined;
    if (fd !== undefined) this.#opened.push({ file, fd, isMine });
    if (entry.kind !== 'directory') return;
    const unseen = new Set(keepEdits || this.#job.only === 'large' ? [] : namesIn(this.#at.fd(entry.path)));
    this.#open.push({ path: entry.path, unseen, device: stat.device, isEdited });
  }

  #structuralDifference(entry: Entry, directory: number, stat: FileStat | undefined): string {
    if (stat === undefined) return 'is missing';
    if (stat.kind !== (entry.kind === 'same' ? 'file' : entry.kind)) return 'has another type';
    if (entry.kind === 'link' && linkTarget(directory, entry.name) !== targetOf(entry)) return 'has another target';
    // An edit elsewhere in the tree may explain a broken hard link.
    if (entry.kind === 'same' && !this.#job.keepEdits && this.#inodeAt(firstPathOf(entry)) !== stat.inode)
      return 'is no longer a hard link';
    return '';
  }

  #inodeAt(path: string): number | undefined {
    const [directory, name] = splitPath(path);
    try {
      return statAt(this.#linked.fd(directory), name)?.inode;
    } catch {
      return undefined; // its directory is missing
    }
  }

  #mismatch(path: string, what: string): void {
    this.#found.mismatch ||= `${this.#part}/${printable(path)} ${what}`;
  }

  close(): void {
    for (const { fd } of this.#opened) close(fd);
    this.#at.close();
    this.#linked.close();
  }
}

/** Mode, owner, time and extended attributes, as far as a restore by this user sets them. */
function hasAttributes(entry: Entry, directory: number, stat: FileStat): boolean {
  const { mode, uid, gid, xattrs: wanted } = entry;
  if (!hasMtimeOf(stat, entry) || (isRoot && (stat.uid !== uid || stat.gid !== gid))) return false;
  if (entry.kind === 'link') return true;
  if (stat.mode !== mode && (isRoot || stat.mode !== (mode & 0o1777))) return false;
  const xattrs = xattrsOf(directory, nameOf(entry), isKeptXattr).flatMap((x) => [x.name, textOf(x.value)]);
  return xattrs.length === wanted.length && wanted.every((bytes, i) => textOf(bytes) === xattrs[i]);
}

/**
 * Corrects the entries that `inspect` found damaged, durably, and returns those that changed. One that the filesystem cannot
 * represent (it has no extended attributes, or coarser times) is not among them.
 */
export function repair(job: IntegrityJob, damaged: readonly string[], chunks: ChunkFiles, guard: () => void): string[] {
  const wanted = new Set(damaged);
  const contents = new ContentCheck(chunks, job.skipLostChunks, { bytes: 0, readMs: 0, uncheckedFiles: 0 }, guard);
  const repaired: string[] = [];
  for (const part of readRoot(chunks, job.root).parts) {
    const path = job.parts.find(({ name }) => name === part.name)?.path;
    if (path === undefined || !damaged.some((one) => one.startsWith(`${part.name}/`))) continue;
    closing(new Directories(path), (at) => {
      for (const file of fileRowsOf(chunks, part)) {
        guard();
        const { path: below, directory } = file.entry;
        if (wanted.has(`${part.name}/${below}`) && repairEntry(job, file, at.fd(directory), contents))
          repaired.push(`${part.name}/${printable(below)}`);
      }
      flushFilesystem(at.fd(''));
    });
  }
  return repaired;
}

export function repairEntry(
  job: Pick<IntegrityJob, 'keepEdits'>,
  file: FileRows,
  directory: number,
  contents: ContentCheck,
): boolean {
  const name = nameOf(file.entry);
  const stat = statAt(directory, name);
  if (stat?.kind !== file.entry.kind) return false;
  const hadAttributes = hasAttributes(file.entry, directory, stat);
  const xattrs = stat.kind === 'link' ? [] : xattrsOf(directory, name, isKeptXattr);
  const onDisk = xattrs.flatMap((xattr) => [Buffer.from(xattr.name, 'latin1'), xattr.value]);
  const edits = job.keepEdits ? { mode: stat.mode, uid: stat.uid, gid: stat.gid, xattrs: onDisk } : {};
  let isRewritten = false;
  try {
    if (stat.kind === 'file') {
      setMode(directory, name, 0o600);
      isRewritten = rewrite(file, directory, stat, contents);
    }
    for (const xattr of xattrs) removeXattr(directory, name, xattr.name);
  } finally {
    // Also after a failure: a changed time would make the remaining damage look like an edit.
    applyMetadata({ ...file.entry, ...edits }, directory, name);
  }
  return isRewritten || (!hadAttributes && hasAttributes(file.entry, directory, statAt(directory, name) ?? stat));
}

function rewrite(file: FileRows, directory: number, { size }: FileStat, contents: ContentCheck): boolean {
  const fd = openForWriting(directory, file.entry.name);
  let reading: number | undefined;
  try {
    let isChanged = size !== file.entry.size;
    if (isChanged) ftruncateSync(fd, file.entry.size);
    reading = openUncached(directory, file);
    if (reading === undefined) return isChanged;
    for (const { offset, length, bytes } of contents.damagedPieces(file, reading, () => true)) {
      for (const edge of [offset, offset + length - 1]) discardIfUnreadable(reading, fd, edge);
      if (bytes === undefined) punchHole(fd, offset, length);
      else writeAll(fd, bytes, offset);
      isChanged = true;
    }
    return isChanged;
  } finally {
    if (reading !== undefined) close(reading);
    close(fd);
  }
}

/** A write to a part of a block reads the block first, and would fail. The other pieces in it are unreadable too, and are rewritten. */
function discardIfUnreadable(reading: number, writing: number, offset: number): void {
  try {
    readSync(reading, Buffer.alloc(1), 0, 1, offset);
  } catch (error) {
    if (!isDiskDamage(error)) throw error;
    punchHole(writing, offset - (offset % BLOCK_BYTES), BLOCK_BYTES);
  }
}

import { readlinkSync, statfsSync } from 'node:fs';
import { rawMountPoints } from '#adapters/host/mounts.ts';
import { closing } from './closing.ts';
import { Directories } from './directories.ts';
import {
  FAN,
  type FileEvent,
  type Handle,
  handleOf,
  hasFileSystemMark,
  markDirectory,
  markFileSystem,
  mayHaveWriter,
  openEventQueue,
  readEvents,
  statOfHandle,
} from './fanotify.ts';
import { splitPath } from './index-reader.ts';
import { close, type FileStat, namesIn } from './system-calls.ts';
import { childPath, entriesBelow, type TreeNode } from './tree-node.ts';

// Knows which entries of one part may have changed since the last capture. README.md has the argument.

/** Limit on the entries that every capture and every pause examines, and on the unaccounted files. */
const MAX_WATCHED = 10_000;
/** If a full scan finds more, listing them again would watch too many entries. */
const MAX_NEW_DIRECTORIES = 1_000;
/** A mark keeps its directory in the kernel's memory, about 1 kB. */
const MAX_DIRECTORIES = 65_536;
/** With one mark for the file system, a directory takes about 200 bytes of this process. */
const MAX_UNMARKED_DIRECTORIES = 500_000;
/** ext4, XFS, btrfs and F2FS. On others, changes may come from elsewhere than this kernel's system calls. */
const LOCAL_FILE_SYSTEMS = [0xef53, 0x58465342, 0x9123683e, 0xf2f52010];

export class PartWatch {
  readonly #path: string;
  /** One mark covers the whole file system, so directories may come and go. */
  readonly #ownsFileSystem: boolean;
  readonly #queue = openEventQueue();
  /** The paths of the directories whose events count. One that has left its path stays until the next full scan. */
  #marked = new Map<Handle, string>();
  /** Entries other than directories that may have changed or may be open for writing. True: used since the last capture began. */
  readonly files = new Map<string, boolean>();
  /** Those of `files` that had no writer when this capture began. It is the last to examine them. */
  readonly #closed = new Set<string>();
  /** Directories whose names or metadata may have changed. True as in `files`. */
  readonly directories = new Map<string, boolean>();
  /** Paths at which a directory has appeared or vanished. The next scan lists all that is there. */
  readonly subtrees = new Set<string>();
  /** Files that were opened or changed, and have not been found under one of the names in `files` yet. */
  readonly unaccounted = new Set<Handle>();
  /** The events do not cover everything, but a full scan makes up for it. */
  needsFullScan = true;
  /** Events were lost, so it is not known which files are open. */
  isLost = false;

  constructor(path: string, ownsFileSystem: boolean) {
    this.#path = path;
    this.#ownsFileSystem = ownsFileSystem;
  }

  /** Reads all events that were queued before the call, and returns their number. */
  drain(): number {
    let count = 0;
    while (!this.isLost) {
      const events = readEvents(this.#queue);
      if (events.length === 0) break;
      for (const event of events) this.#note(event);
      count += events.length;
      // The second limit ends the loop if events come as fast as they are read.
      this.isLost ||= this.#isFull(0) || count > 10 * MAX_WATCHED;
    }
    return count;
  }

  #isFull(moreEntries: number): boolean {
    const entries = this.files.size + this.directories.size + this.subtrees.size + moreEntries;
    return Math.max(entries, this.unaccounted.size) > MAX_WATCHED || this.#marked.size > 2 * MAX_UNMARKED_DIRECTORIES;
  }

  #note({ mask, pid, directory, name, file }: FileEvent): void {
    if (mask & FAN.overflow) this.isLost = true;
    // A directory cannot be opened for writing, and this process maps no files.
    if (mask === (FAN.open | FAN.onDirectory) || (mask === FAN.open && pid === process.pid)) return;
    const parent = directory === undefined ? undefined : this.#marked.get(directory);
    const isSubtree = (mask & FAN.onDirectory) !== 0 && name !== '.';
    if (!this.#ownsFileSystem && (parent === undefined || isSubtree)) this.needsFullScan = true;
    // Any other directory is outside the part, or below one of `subtrees`. A file that gets a second name there shows here.
    if (file !== undefined && (parent !== undefined || directory === undefined)) this.unaccounted.add(file);
    if (parent === undefined) return;
    if (name === '.' || mask & FAN.names) this.directories.set(parent, true);
    if (isSubtree) {
      this.subtrees.add(childPath(parent, name));
      // A name may lead to another file than the one that was tested.
      this.#closed.clear();
    } else if (name !== '.') this.use(childPath(parent, name));
  }

  use(path: string): void {
    this.files.set(path, true);
    this.#closed.delete(path);
  }

  /** For a watched name that is a directory now, or has lost its directory. Another event comes before a file has that name again. */
  release(path: string): void {
    this.#closed.add(path);
  }

  /** Makes the events of a directory count from now on, and returns its names. Undefined if it has too many to watch. */
  enter(fd: number, path: string): string[] | undefined {
    const names = namesIn(fd);
    if (this.#isFull(names.length)) return undefined;
    this.#marked.set(handleOf(fd), path);
    this.directories.set(path, true);
    return names;
  }

  /** Call first in every capture. */
  begin(guard: () => void): void {
    this.#closed.clear();
    this.drain();
    closing(new Directories(this.#path), (at) => {
      if (this.#marked.get(handleOf(at.fd(''))) !== '' || !isWatchable(at.fd(''))) this.isLost = true;
      if (this.#ownsFileSystem && !hasFileSystemMark(this.#queue)) this.isLost = true;
      if (this.isLost) return;
      for (const path of this.directories.keys()) this.directories.set(path, false);
      for (const [path, isUsed] of this.files) {
        guard();
        // A file in use is not tested, so that the test hardly ever meets an open.
        if (isUsed) this.files.set(path, false);
        else if (this.files.get(path) === false && !this.#mayHaveWriter(at, path)) this.#closed.add(path);
      }
    });
  }

  #mayHaveWriter(at: Directories, path: string): boolean {
    const [directory, name] = splitPath(path);
    try {
      return mayHaveWriter(at.fd(directory), name);
    } catch {
      return true; // Its directory is gone, which the scan handles.
    }
  }

  /** Marks the file system again after a remount. The directories keep their handles. */
  resume(): void {
    if (this.#ownsFileSystem) closing(new Directories(this.#path), (at) => markFileSystem(this.#queue, at.fd('')));
    else this.isLost = true;
  }

  beforeFullScan(): void {
    this.drain();
    this.needsFullScan = false;
    this.subtrees.clear();
    this.unaccounted.clear();
  }

  /** Marks the new directories and finds their open files. Call it before the index is written, which marks entries as unchanged. */
  cover(root: TreeNode, guard: () => void): void {
    const before = this.#marked;
    const now = new Map<Handle, string>();
    closing(new Directories(this.#path), (at) => {
      // Fails without the privilege.
      statOfHandle(at.fd(''), handleOf(at.fd('')));
      if (this.#ownsFileSystem) markFileSystem(this.#queue, at.fd(''));
      for (const { node, path } of entriesBelow(root)) {
        if (node.kind !== 'directory') continue;
        guard();
        const fd = at.existing(path);
        const handle = fd === undefined ? undefined : handleOf(fd);
        const isNew = handle === undefined || before.get(handle) !== path;
        // Whatever happened there before the mark has no event.
        if (isNew && this.#ownsFileSystem && path !== '' && this.subtrees.size < MAX_NEW_DIRECTORIES)
          this.subtrees.add(path);
        else this.needsFullScan ||= isNew;
        if (fd === undefined || handle === undefined) continue;
        for (const marked of [before, now]) marked.set(handle, path);
        if (isNew && !this.#ownsFileSystem) markDirectory(this.#queue, fd);
        for (const child of node.children) {
          if (child.kind === 'directory') continue;
          if (isNew) guard();
          if (child.leaf === undefined || (isNew && mayHaveWriter(fd, child.name)))
            this.use(childPath(path, child.name));
        }
      }
    });
    this.#marked = now;
    const paths = new Set(now.values());
    for (const path of this.files.keys()) if (!paths.has(splitPath(path)[0])) this.files.delete(path);
  }

  /** Call when a capture has succeeded. */
  end(): void {
    for (const path of this.#closed) this.files.delete(path);
    for (const [path, isUsed] of this.directories) if (!isUsed) this.directories.delete(path);
  }

  close(): void {
    this.isLost = true;
    close(this.#queue);
  }
}

/** Whether a scanned part changes little enough, and only in ways that cause events in its directories. */
export function canWatch(root: TreeNode, directory: number, ownsFileSystem: boolean): boolean {
  const maxDirectories = ownsFileSystem ? MAX_UNMARKED_DIRECTORIES : MAX_DIRECTORIES;
  let [changed, directories] = [0, 0];
  const waiting = [root];
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    if (escapesEvents(node.name, node.stat)) return false;
    if (node.leaf === undefined && ++changed > MAX_WATCHED) return false;
    if (node.kind === 'directory' && ++directories > maxDirectories) return false;
    for (const child of node.children) waiting.push(child);
  }
  return isWatchable(directory);
}

/**
 * True for a file with another name, which may be outside the part, and for the work directory of an overlay. Before Linux 6.5,
 * writes through an overlay cause no events in its upper directory.
 */
export const escapesEvents = (name: string, { kind, links, mode }: FileStat): boolean =>
  kind === 'directory' ? name === 'work' && mode === 0 : links > 1;

/** True for a directory on a local file system with nothing mounted inside it. */
function isWatchable(directory: number): boolean {
  const self = `/proc/self/fd/${directory}`;
  const path = readlinkSync(self, 'latin1');
  return (
    LOCAL_FILE_SYSTEMS.includes(statfsSync(self).type >>> 0) &&
    !rawMountPoints().some((point) => point.startsWith(`${path}/`))
  );
}

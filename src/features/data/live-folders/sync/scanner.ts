import { constants, type FSWatcher, watch } from 'node:fs';
import { type FileHandle, lstat, readdir, readlink, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { liveMounts } from '#adapters/host/mounts.ts';
import { TaskOrgError } from '#model/errors.ts';
import { NAMES, SQLITE } from '../database-files.ts';
import { pathOf } from '../fuse/nodes.ts';
import { childOf, type Entry, isReserved, nameOf, parentOf, toLatin1 } from './entries.ts';
import { BIG, entryOf, ignoreGone, openDirectory, openFile, openName, openPlace, type Root } from './places.ts';

// Keeps the listing of one tree current. inotify says which paths to look at again, so an idle tree costs nothing.

export const STAGED_PREFIX = '.task-org-part-';
/** A staged file of this age was left by a crash. */
const ABANDONED_MS = 3600_000;
const MAX_ENTRIES = 200_000;
const MAX_PATH_BYTES = 4096;
/** libuv does not report that the kernel's queue of 16,384 events has overflowed. After this many, every tree is listed anew. */
const BURST_EVENTS = 8192;

/** All watches of a process share one queue. */
const burst = { events: 0, scanners: new Set<Scanner>() };

function countEvent(): void {
  if (burst.events++ === 0) setImmediate(() => (burst.events = 0));
  if (burst.events === BURST_EVENTS) for (const scanner of burst.scanners) scanner.touchAll();
}

interface Listed {
  readonly names: Set<string>;
  readonly watcher: FSWatcher;
}

export class Scanner {
  /** What has changed since the caller last took it from here. Null stands for a path that is gone. */
  readonly changes = new Map<string, Entry | null>();
  readonly #root: Root;
  readonly #onChange: () => void;
  readonly #entries = new Map<string, Entry>();
  readonly #directories = new Map<string, Listed>();
  readonly #dirty = new Set<string>();
  #ancestors: FSWatcher[] = [];
  #isAllDirty = true;
  #mounts = new Set<string>();

  constructor(root: Root, onChange: () => void) {
    this.#root = root;
    this.#onChange = onChange;
    burst.scanners.add(this);
  }

  touch(path: string): void {
    this.#dirty.add(path);
  }

  touchAll(): void {
    this.#isAllDirty = true;
    this.#onChange();
  }

  close(): void {
    burst.scanners.delete(this);
    for (const watcher of this.#ancestors) watcher.close();
    for (const { watcher } of this.#directories.values()) watcher.close();
  }

  /** Brings `changes` up to date. `isFull` also finds what causes no event, such as a write through `mmap`. */
  async scan(isFull: boolean): Promise<void> {
    const isDeep = isFull || this.#isAllDirty || !this.#entries.has('');
    const paths = isDeep ? [''] : [...new Set(['', ...this.#dirty])].sort();
    const top = join(toLatin1(this.#root.anchor), ...this.#root.names, '/');
    this.#mounts = new Set(
      liveMounts()
        .map(toLatin1)
        .flatMap((at) => (at.startsWith(top) ? at.slice(top.length) : [])),
    );
    this.#dirty.clear();
    this.#isAllDirty = false;
    try {
      if (isDeep) await this.#watchAncestors();
      for (const path of paths) {
        if (path !== '' && !this.#directories.has(parentOf(path))) continue;
        await using place = await openPlace(this.#root, path).catch(ignoreGone);
        if (place === undefined) this.#drop(path);
        else await this.#visit(place.directory, place.name, path, isDeep);
      }
    } catch (error) {
      this.#isAllDirty = true;
      throw error;
    } finally {
      if (!burst.scanners.has(this)) this.close();
    }
  }

  #watch(directory: FileHandle, onName: (name: string) => void): FSWatcher {
    const watcher = watch(pathOf(directory.fd), { encoding: 'latin1' }, (_, name) => {
      countEvent();
      if (name !== null && !name.startsWith(STAGED_PREFIX)) onName(name);
    });
    return watcher.on('error', () => this.touchAll());
  }

  /** The root may be a file, and it or a directory above it may be replaced. */
  async #watchAncestors(): Promise<void> {
    const { anchor, names } = this.#root;
    for (const watcher of this.#ancestors) watcher.close();
    this.#ancestors = [];
    for (const [depth, next] of names.entries()) {
      await using directory = await openDirectory(anchor, names.slice(0, depth)).catch(ignoreGone);
      if (directory === undefined) return;
      const isParent = depth === names.length - 1;
      if (isParent || depth === 0) await sweep(directory, await readdir(pathOf(directory.fd), 'latin1'));
      const onName = (name: string): void => {
        if (isParent && name.startsWith(next)) this.#onChange();
        else if (name === next) this.touchAll();
      };
      this.#ancestors.push(this.#watch(directory, onName));
    }
  }

  async #visit(parent: FileHandle, name: string, path: string, isDeep: boolean): Promise<void> {
    const entry = await this.#examine(parent, name, path).catch(ignoreGone);
    const isReplaced = entry?.stamp !== this.#entries.get(path)?.stamp;
    if (entry === undefined || isReplaced) this.#drop(path);
    if (entry === undefined) return;
    if (this.#entries.size >= MAX_ENTRIES && isReplaced)
      throw new TaskOrgError('too_large', `it has more than ${MAX_ENTRIES} files`);
    if (JSON.stringify(entry) !== JSON.stringify(this.#entries.get(path))) this.changes.set(path, entry);
    this.#entries.set(path, entry);
    if (path !== '') this.#directories.get(parentOf(path))?.names.add(name);
    if (entry.kind !== 'directory' || (!isDeep && this.#directories.has(path))) return;
    await using directory = await openName(pathOf(parent.fd, name), constants.O_DIRECTORY).catch(ignoreGone);
    if (directory === undefined) return this.#drop(path);
    const onName = (child: string): void => {
      this.touch(childOf(path, child));
      this.#onChange();
    };
    // The new watch is added first, so that no event is missed.
    const watcher = this.#watch(directory, onName);
    const before = this.#directories.get(path);
    before?.watcher.close();
    this.#directories.set(path, { names: before?.names ?? new Set(), watcher });
    const names = (await readdir(pathOf(directory.fd), 'latin1').catch(ignoreGone)) ?? [];
    await sweep(directory, names);
    for (const child of new Set([...names, ...(before?.names ?? [])]))
      if (!child.startsWith(STAGED_PREFIX)) await this.#visit(directory, child, childOf(path, child), isDeep);
  }

  async #examine(parent: FileHandle, name: string, path: string): Promise<Entry> {
    // A live folder is not touched, because it may wait for another machine.
    const stats = this.#mounts.has(path) ? undefined : await lstat(pathOf(parent.fd, name), BIG);
    const isMount = stats?.isDirectory() && path !== '' && stats.dev !== (await parent.stat(BIG)).dev;
    if (stats === undefined || isMount || isReserved(nameOf(path)) || path.length > MAX_PATH_BYTES) return OTHER;
    const entry = entryOf(stats);
    const known = this.#entries.get(path);
    if (entry.kind === 'directory') return entry;
    if (entry.stamp === known?.stamp) return known;
    if (entry.kind === 'link')
      return { ...entry, content: await readlink(pathOf(parent.fd, name), 'latin1').catch(() => '') };
    if (entry.kind === 'other') return OTHER;
    await using file = await openFile(pathOf(parent.fd, name), constants.O_RDONLY);
    const { buffer } = await file.read(Buffer.alloc(SQLITE.length), 0, SQLITE.length, 0);
    return NAMES.test(name) || buffer.equals(SQLITE) ? { ...entry, isDatabase: true } : entry;
  }

  #drop(path: string): void {
    const listed = this.#directories.get(path);
    listed?.watcher.close();
    this.#directories.delete(path);
    for (const name of listed?.names ?? []) this.#drop(childOf(path, name));
    this.#directories.get(parentOf(path))?.names.delete(nameOf(path));
    if (this.#entries.delete(path)) this.changes.set(path, null);
  }
}

const OTHER: Entry = {
  kind: 'other',
  content: '',
  stamp: '',
  sizeBytes: 0,
  mode: 0,
  uid: 0,
  gid: 0,
  mtimeMs: 0,
  ctimeMs: 0,
};

async function sweep(directory: FileHandle, names: readonly string[]): Promise<void> {
  for (const name of names.filter((one) => one.startsWith(STAGED_PREFIX))) {
    const found = await lstat(pathOf(directory.fd, name)).catch(ignoreGone);
    if (found && !found.isDirectory() && found.ctimeMs < Date.now() - ABANDONED_MS)
      await rm(pathOf(directory.fd, name), { force: true });
  }
}

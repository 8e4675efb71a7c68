import { createHash, randomBytes } from 'node:crypto';
import { constants, lstatSync, renameSync, rmdirSync, unlinkSync } from 'node:fs';
import { type FileHandle, lstat, mkdir, open, rm, symlink } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { constants as os } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { serialQueue } from '#driver/serial-queue.ts';
import { JOURNAL_DIRECTORY, LINKED_DATABASE } from '#model/databases.ts';
import { hasErrno, TaskOrgError } from '#model/errors.ts';
import { pathOf } from '../fuse/nodes.ts';
import { type Entry, parentOf } from './entries.ts';
import * as places from './places.ts';
import {
  type AnswerOf,
  CHANGES_PER_ANSWER,
  CHUNK_BYTES,
  type Operation,
  type RequestOf,
  type TreeAccess,
} from './protocol.ts';
import { Scanner, STAGED_PREFIX } from './scanner.ts';

// Carries out the operations of protocol.ts on a tree of this machine.

const { BIG, entryOf, ignoreGone, openDirectory, openFile, openName, openPlace, setAttributes, stampOf } = places;
const { O_CREAT, O_DIRECTORY, O_EXCL, O_RDONLY, O_RDWR, O_WRONLY } = constants;
/** The clock of file times lags the system's by less than this. A second write within one tick may leave the stamp as it is. */
const FILE_CLOCK_LAG_MS = 20;
const NAME_MAX = 255;

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
const fcntl = koffi.load(null).func('int fcntl(int, int, int)');
const F_SETLEASE = 1024;
const LEASE = { read: 0, none: 2 };
// The kernel sends this if somebody opens a file during the moment of its lease. By default it ends the process.
process.on('SIGIO', () => {});

/** The kernel refuses a read lease while any process has the file open for writing. */
function isOpenForWriting({ fd }: FileHandle): boolean {
  if (fcntl(fd, F_SETLEASE, LEASE.read) < 0) return koffi.errno() === os.errno.EAGAIN;
  fcntl(fd, F_SETLEASE, LEASE.none);
  return false;
}

async function* chunksOf(file: FileHandle, from: number, to: number): AsyncGenerator<Buffer> {
  for (let at = from; at < to;) {
    const buffer = Buffer.allocUnsafe(Math.min(CHUNK_BYTES, to - at));
    const { bytesRead } = await file.read(buffer, 0, buffer.length, at);
    if (bytesRead === 0) return;
    at += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}

async function writeAll(file: FileHandle, data: Uint8Array, offset: number): Promise<void> {
  for (let at = 0; at < data.length;) at += (await file.write(data, at, data.length - at, offset + at)).bytesWritten;
}

const withSuffix = ({ directory, name }: places.Place, suffix = ''): Buffer =>
  pathOf(directory.fd, name.slice(0, NAME_MAX - suffix.length) + suffix);

/** Synchronous, like the change that follows it, so that only microseconds lie between the two. */
function isAsExpected(place: places.Place, expected: string | null): boolean {
  const found = lstatSync(place.path, { ...BIG, throwIfNoEntry: false });
  return (found ? stampOf(found) : null) === expected;
}

interface Staged {
  readonly directory: FileHandle;
  readonly path: Buffer;
  file?: FileHandle;
}

export class Tree {
  readonly #root: places.Root;
  readonly #stagesAtAnchor: boolean;
  readonly #scanner: Scanner;
  readonly #inTurn = serialQueue();
  /** Paths whose names have changed since the last `sync`. */
  readonly #unsynced = new Set<string>();
  #staged: Staged | undefined;
  #isClosed = false;

  /** `stagesAtAnchor` keeps unfinished files out of the tree, where the application would see them. It needs one file system for both. */
  constructor(root: places.Root, stagesAtAnchor: boolean, onChange: () => void) {
    this.#root = root;
    this.#stagesAtAnchor = stagesAtAnchor;
    this.#scanner = new Scanner(root, onChange);
  }

  readonly access: TreeAccess = (operation, request) =>
    this.#inTurn(async () => {
      if (this.#isClosed) throw new TaskOrgError('aborted', 'the folder is closed');
      try {
        return await this.#operations[operation](request);
      } catch (error) {
        const hasChanged = 'path' in request && hasErrno(error, 'ENOENT', 'ENOTDIR', 'EEXIST', 'ENOTEMPTY');
        if (!hasChanged) throw error;
        return null as AnswerOf<typeof operation>;
      } finally {
        if ('path' in request && typeof request.path === 'string') this.#scanner.touch(request.path);
      }
    });

  close(): Promise<void> {
    this.#isClosed = true;
    this.#scanner.close();
    return this.#inTurn(() => this.#discardStaged());
  }

  readonly #operations: { [O in Operation]: (request: RequestOf<O>) => Promise<AnswerOf<O>> } = {
    scan: async ({ isFull }) => {
      const { changes } = this.#scanner;
      if (changes.size === 0 || isFull) await this.#scanner.scan(isFull);
      const taken = [...changes.entries().take(CHANGES_PER_ANSWER)];
      for (const [path] of taken) changes.delete(path);
      return { changes: taken, hasMore: changes.size > 0, hasJournal: await this.#hasJournal() };
    },
    digest: (request) => this.#digest(request),
    read: async ({ path, offset, length }) => {
      await using place = await openPlace(this.#root, path);
      await using file = await openFile(place.path, O_RDONLY);
      return Buffer.concat(await Array.fromAsync(chunksOf(file, offset, offset + length)));
    },
    stage: async ({ path, offset, data }) => {
      const staged = offset === 0 ? await this.#beginStaged(path) : this.#staged;
      if (staged === undefined) return null;
      staged.file ??= await open(staged.path, O_RDWR | O_CREAT | O_EXCL, 0o600);
      await writeAll(staged.file, data, offset);
      return true;
    },
    put: (request) => this.#put(request).finally(() => this.#discardStaged()),
    change: async ({ path, expected, attributes }) => {
      await using place = await openPlace(this.#root, path);
      await using file = await openName(place.path);
      const before = await file.stat(BIG);
      if (stampOf(before) !== expected) return null;
      await setAttributes(file, attributes);
      // The file may have been written meanwhile, so the next pass reads it again.
      return { ...entryOf(await file.stat(BIG)), stamp: expected };
    },
    remove: async ({ path, expected, asideSuffix }) => {
      await using place = await openPlace(this.#root, path);
      const isDirectory = (await lstat(place.path)).isDirectory();
      if (!isAsExpected(place, expected)) return null;
      if (asideSuffix !== undefined) renameSync(place.path, withSuffix(place, asideSuffix));
      else if (isDirectory) rmdirSync(place.path);
      else unlinkSync(place.path);
      this.#unsynced.add(path);
      return true;
    },
    sync: async () => {
      await this.#discardStaged();
      for (const [path] of Map.groupBy(this.#unsynced, (one) => one && `/${parentOf(one)}`).values()) {
        await using place = await openPlace(this.#root, path ?? '').catch(ignoreGone);
        await using directory = place && (await open(pathOf(place.directory.fd), O_DIRECTORY));
        await directory?.sync();
      }
      this.#unsynced.clear();
      return null;
    },
  };

  async #hasJournal(): Promise<boolean> {
    const { anchor, names } = this.#root;
    if (!this.#stagesAtAnchor) return false;
    await using journals = await openDirectory(anchor, names.with(-1, names.at(-1) + JOURNAL_DIRECTORY)).catch(
      ignoreGone,
    );
    for (const suffix of ['-wal', '-journal'])
      if (journals && (await lstat(pathOf(journals.fd, LINKED_DATABASE + suffix)).catch(ignoreGone))?.size) return true;
    return false;
  }

  async #digest({ path, splitAt, waitsForClose }: RequestOf<'digest'>): Promise<AnswerOf<'digest'>> {
    await using place = await openPlace(this.#root, path);
    await using file = await openFile(place.path, O_RDONLY);
    const entry = entryOf(await file.stat(BIG));
    if (waitsForClose && isOpenForWriting(file)) return null;
    if (Math.abs(Date.now() - entry.ctimeMs) < FILE_CLOCK_LAG_MS) await delay(FILE_CLOCK_LAG_MS);
    const whole = createHash('sha256');
    const tail = createHash('sha256');
    const split = Math.min(splitAt, entry.sizeBytes);
    for await (const chunk of chunksOf(file, 0, split)) whole.update(chunk);
    const head = whole.copy().digest('base64');
    for await (const chunk of chunksOf(file, split, entry.sizeBytes)) {
      whole.update(chunk);
      tail.update(chunk);
    }
    // A file that has only grown, as a log does, counts up to its earlier size.
    const after = await file.stat(BIG);
    if (stampOf(after) !== entry.stamp && after.size <= entry.sizeBytes) return null;
    return { entry: { ...entry, content: whole.digest('base64') }, head, tail: tail.digest('base64') };
  }

  async #beginStaged(path: string): Promise<Staged> {
    await this.#discardStaged();
    if (path === '') await this.#createAncestors();
    const names = this.#stagesAtAnchor ? [] : places.namesOf(this.#root, path).slice(0, -1);
    const directory = await openDirectory(this.#root.anchor, names);
    this.#staged = { directory, path: pathOf(directory.fd, STAGED_PREFIX + randomBytes(8).toString('hex')) };
    return this.#staged;
  }

  async #discardStaged(): Promise<void> {
    const staged = this.#staged;
    this.#staged = undefined;
    await using _directory = staged?.directory;
    await using _file = staged?.file;
    if (staged) await rm(staged.path, { force: true });
  }

  /** Each missing directory above the root gets the owner of its parent. */
  async #createAncestors(): Promise<void> {
    const { anchor, names } = this.#root;
    for (let depth = 1; depth < names.length; depth++) {
      await using place = await openPlace({ anchor, names: names.slice(0, depth) }, '');
      if (await lstat(place.path).catch(ignoreGone)) continue;
      await mkdir(place.path, 0o700);
      await using created = await openName(place.path, O_DIRECTORY);
      const { uid, gid } = await place.directory.stat();
      await setAttributes(created, { uid, gid, mode: 0o755 });
    }
  }

  async #put(request: RequestOf<'put'>): Promise<Entry | null> {
    const { path, expected, kind, content, attributes, way, asideSuffix, ownSuffix } = request;
    if (path === '') await this.#createAncestors();
    await using place = await openPlace(this.#root, path);
    this.#unsynced.add(path);
    if (kind === 'directory') {
      await mkdir(place.path, 0o700);
      await using directory = await openName(place.path, O_DIRECTORY);
      await setAttributes(directory, attributes);
      return entryOf(await directory.stat(BIG));
    }
    const staged = kind === 'link' ? await this.#beginStaged(path) : this.#staged;
    if (kind === 'link' && staged) await symlink(Buffer.from(content, 'latin1'), staged.path);
    await using link = kind === 'link' && staged ? await openName(staged.path) : undefined;
    const file = (await link?.stat())?.isSymbolicLink() ? link : staged?.file;
    if (staged === undefined || file === undefined) return null;
    if (way !== 'rename') return await writeInPlace(place, file, request);
    await setAttributes(file, attributes);
    await staged.file?.sync();
    const written = await file.stat(BIG);
    if (!isAsExpected(place, expected)) return null;
    if (asideSuffix !== undefined) renameSync(place.path, withSuffix(place, asideSuffix));
    renameSync(staged.path, withSuffix(place, ownSuffix));
    // The rename has changed the ctime. If somebody has written the file since, it keeps a stamp that makes the next pass read it.
    const placed = await file.stat(BIG);
    return entryOf(placed.mtimeNs === written.mtimeNs && placed.size === written.size ? placed : written, content);
  }
}

async function writeInPlace(place: places.Place, staged: FileHandle, request: RequestOf<'put'>): Promise<Entry | null> {
  const { expected, content, attributes, way } = request;
  await using file = await openFile(place.path, O_WRONLY);
  const before = await file.stat(BIG);
  if (stampOf(before) !== expected) return null;
  let at = way === 'append' ? Number(before.size) : 0;
  for await (const chunk of chunksOf(staged, 0, (await staged.stat()).size)) {
    await writeAll(file, chunk, at);
    at += chunk.length;
  }
  if (at < before.size) await file.truncate(at);
  await setAttributes(file, attributes);
  const written = entryOf(await file.stat(BIG), content);
  await file.sync();
  // Somebody else has appended meanwhile, so the next pass must read the file.
  return written.sizeBytes === at ? written : { ...written, sizeBytes: at, stamp: '' };
}

import { hash } from 'node:crypto';
import { dirname, join } from 'node:path';
import { threadId } from 'node:worker_threads';
import type { ChunkId } from '../../model/backups.ts';
import { chunkDigest, chunkIdOf, unreadableDetails } from '../../model/chunk-id.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { ChunkFiles, StoredChunk } from '../../ports/chunks.ts';
import { beginWriting, makeDurable } from './durable.ts';
import { free } from './free.ts';
import { type StoreHost, THIS_MACHINE } from './host.ts';
import { KnownChunks } from './known.ts';
import {
  codeOf,
  type Layout,
  layoutOf,
  ownerName,
  pathOf,
  prepareLayout,
  shelfOf,
  shelve,
  storeError,
} from './layout.ts';
import { readWhole, setTime, touch } from './one-file.ts';
import { unframed } from './unencrypted-format.ts';
import { diskBytes, Quota, type QuotaOptions } from './quota.ts';
import { Sealing, STORED_BYTES } from './sealing.ts';
import { type Sealed, ParallelSealer } from './parallel-sealer.ts';
import { withSteadyTime } from './steady-time.ts';

/** May be handed to a worker as it is. */
export interface ChunkFilesOptions extends QuotaOptions {
  /** `<data directory>/chunks`; made when it is missing. */
  readonly dir: string;
  /** Newest first: it seals, all of them open. */
  readonly dataKeys: readonly Uint8Array[];
  /** `steadyTime` of the directory, where chunks are collected by their age. */
  readonly steadyMs?: number;
  /** What can be had again: nothing waits for the disk, and a power cut may spoil it. */
  readonly isCache?: boolean;
  /** What it has is in the form of `unencrypted-format.ts`: it is `add`ed, not `store`d. */
  readonly isOpen?: boolean;
}

/** Written before the disk is told to begin. */
const WRITE_BEHIND_BYTES = 32 * 1024 * 1024;
/** Written and not in place yet; one more flushes first. */
const PENDING_FILES = 16_384;
/** Smaller chunks are sealed again faster than looked up, and would drive the large ones out of the table. */
const WORTH_KNOWING_BYTES = 32 * 1024;

export interface OpenChunkFiles extends ChunkFiles {
  /** A stored form that was made elsewhere, in a buffer of its own: it is used up. */
  add(stored: Uint8Array): StoredChunk;
  /** Bytes of its stored form when they are those of the id. */
  verify(id: ChunkId): number | 'missing' | 'spoiled';
  /** As `raw`, for somebody who verifies it. */
  unverified(id: ChunkId): Uint8Array | undefined;
  /** Taken by this thread, and not on disk yet. */
  isPending(id: ChunkId): boolean;
}

/** Opens the store for this thread. Throws store_failed or disk_full. */
export function openChunkFiles(options: ChunkFilesOptions, host: StoreHost = THIS_MACHINE): OpenChunkFiles {
  const layout = layoutOf(options.dir, withSteadyTime(host, options.steadyMs));
  prepareLayout(layout);
  return new FilesOfOneThread(layout, options);
}

interface Pending {
  readonly path: string;
  readonly diskBytes: number;
}

class FilesOfOneThread implements OpenChunkFiles {
  readonly #host: StoreHost;
  readonly #layout: Layout;
  readonly #dataKeys: readonly Uint8Array[];
  #opened: Sealing | undefined;
  readonly #room: Quota;
  readonly #known: KnownChunks;
  readonly #second: ParallelSealer;
  readonly #own: string;
  readonly #makeDurable: typeof makeDurable;
  readonly #isSteady: boolean;
  readonly #isCache: boolean;
  readonly #isOpen: boolean;
  /** Chunks in this thread's own directory. */
  readonly #pending = new Map<ChunkId, Pending>();
  /** What they take on the disk. */
  #pendingBytes = 0;
  /** Since the disk was told to begin. */
  #behindBytes = 0;
  /** It has begun, and this thread has not heard yet that it is done: a long capture hears nothing, and must not begin it again and again. */
  #isWriting = false;
  /** It failed: of an error of the disk the next syncfs may not hear any more, an fsync of the file does. */
  #isDoubtful = false;
  #written = 0;
  /** For stored forms that are only looked at. */
  #scratch: Buffer<ArrayBuffer> | undefined;
  /** Directories that must be on disk before a flush is done: also those of chunks that another thread may just have put there. */
  readonly #shelves = new Set<string>();

  constructor(layout: Layout, options: ChunkFilesOptions) {
    this.#host = layout.host;
    this.#layout = layout;
    this.#dataKeys = options.dataKeys;
    this.#room = new Quota(layout, options);
    this.#isCache = options.isCache === true;
    this.#isOpen = options.isOpen === true;
    this.#makeDurable = this.#isCache ? () => {} : makeDurable;
    this.#isSteady = options.steadyMs !== undefined;
    this.#own = join(layout.write, ownerName(layout.host, threadId));
    this.#known = new KnownChunks(layout.host, join(layout.dir, 'known'), options.dataKeys[0] as Uint8Array);
    this.#second = new ParallelSealer(options.dataKeys, (plain) => this.#seal(plain));
  }

  /** Where chunks only come and go as they are, no key is made ready. */
  get #sealing(): Sealing {
    this.#opened ??= new Sealing(this.#dataKeys);
    return this.#opened;
  }

  store(plain: Uint8Array): StoredChunk {
    const mark = this.#markOf(plain);
    return this.#knownBy(mark) ?? this.#keep(this.#seal(plain), mark);
  }

  add(stored: Uint8Array): StoredChunk {
    return this.#keep({ digest: hash('sha256', stored, 'buffer'), stored }, undefined);
  }

  storeLater(plain: Uint8Array, stored: (chunk: StoredChunk) => void): void {
    const mark = this.#markOf(plain);
    const known = this.#knownBy(mark);
    if (known !== undefined) stored(known);
    else this.#second.seal(plain, (sealed) => stored(this.#keep(sealed, mark)));
  }

  settle(): void {
    this.#second.finish();
  }

  abandon(): void {
    this.#second.close();
  }

  #markOf(plain: Uint8Array): Buffer | undefined {
    return plain.length < WORTH_KNOWING_BYTES ? undefined : this.#known.markOf(plain);
  }

  #knownBy(mark: Buffer | undefined): StoredChunk | undefined {
    const known = mark && this.#known.find(mark);
    return known !== undefined && this.#isHere(known.id) ? { ...known, isNew: false } : undefined;
  }

  #seal(plain: Uint8Array): Sealed {
    const stored = this.#sealing.seal(plain);
    return { digest: hash('sha256', stored, 'buffer'), stored };
  }

  #keep({ digest, stored }: Sealed, mark: Buffer | undefined): StoredChunk {
    const chunk = { id: chunkIdOf(digest), storedBytes: stored.length };
    const isNew = this.#put(chunk.id, stored);
    free(stored);
    if (mark !== undefined) this.#known.remember(mark, chunk);
    return { ...chunk, isNew };
  }

  load(id: ChunkId): Uint8Array {
    const quick = this.#isOpen ? this.#openAsItIs(id) : undefined;
    if (quick !== undefined) return quick;
    const stored = this.#look(id);
    if (stored === 'missing')
      throw new TaskOrgError('not_found', `chunk ${id} is not on this machine`, { details: unreadableDetails(id) });
    if (stored === 'spoiled')
      throw new TaskOrgError('internal', `chunk ${id} was damaged on this machine's disk and is set aside`, {
        retryable: true,
        details: unreadableDetails(id),
        hint: 'it is fetched again from another machine; check the disk',
      });
    return this.#open(stored);
  }

  #open(stored: Uint8Array): Buffer {
    return this.#isOpen ? unframed(stored) : this.#sealing.open(stored);
  }

  /** Its own checksum tells whether it is whole: its digest would take as long again. Undefined: `load` finds out why. */
  #openAsItIs(id: ChunkId): Uint8Array | undefined {
    const bytes = readWhole(this.#host, this.#pending.get(id)?.path ?? pathOf(this.#layout, id), this.#lent());
    try {
      return bytes instanceof Buffer ? unframed(bytes) : undefined;
    } catch {
      return undefined;
    }
  }

  accept(id: ChunkId, stored: Uint8Array): void {
    const digest = chunkDigest(id);
    if (stored.length > STORED_BYTES || !hash('sha256', stored, 'buffer').equals(digest))
      throw new TaskOrgError('invalid_input', `${stored.length} bytes were sent for chunk ${id} that are not its own`);
    this.#put(id, stored);
  }

  verify(id: ChunkId): number | 'missing' | 'spoiled' {
    const stored = this.#look(id);
    return typeof stored === 'string' ? stored : stored.length;
  }

  raw(id: ChunkId): Uint8Array<ArrayBuffer> | undefined {
    const stored = this.#read(id);
    return typeof stored === 'string' ? undefined : stored;
  }

  unverified(id: ChunkId): Uint8Array | undefined {
    const bytes = readWhole(this.#host, this.#pending.get(id)?.path ?? pathOf(this.#layout, id));
    return bytes === 'unreadable' ? undefined : bytes;
  }

  isPending(id: ChunkId): boolean {
    // A name that was given behind the writer is on disk only after a flush, too.
    return this.#pending.has(id) || this.#shelves.has(shelfOf(this.#layout, id));
  }

  isThere(id: ChunkId): boolean {
    return this.#pending.has(id) || this.#host.existsSync(pathOf(this.#layout, id));
  }

  has(id: ChunkId): boolean {
    return this.#pending.has(id) || touch(this.#host, pathOf(this.#layout, id));
  }

  flush(): void {
    const pending = [...this.#pending];
    try {
      this.#wantNow(pending);
      this.#makeDurable(
        this.#host,
        pending.map(([, { path }]) => path),
        this.#layout.dir,
        this.#isDoubtful,
      );
      this.#isDoubtful = false;
      for (const [id, { path }] of pending) this.#name(id, path);
      this.#makeDurable(this.#host, [...this.#shelves], this.#layout.dir);
      this.#shelves.clear();
    } catch (cause) {
      // After a failed fsync nobody knows what is on disk.
      for (const [, { path }] of pending) this.#host.rmSync(path, { force: true });
      throw storeError(cause, 'writing chunks');
    } finally {
      this.#pending.clear();
      this.#pendingBytes = 0;
      this.#behindBytes = 0;
    }
  }

  /** Some may wait since a snapshot that failed long ago, and be counted on by the present one. */
  #wantNow(pending: readonly [ChunkId, Pending][]): void {
    if (this.#isSteady) for (const [, { path }] of pending) setTime(this.#host, path);
  }

  /** Only what is whole on disk gets its name: a power cut leaves no torn chunk behind. */
  #name(id: ChunkId, path: string): void {
    if (touch(this.#host, pathOf(this.#layout, id))) this.#host.rmSync(path);
    else if (shelve(this.#layout, id, path))
      for (const dir of [this.#layout.dir, dirname(this.#layout.dir)]) this.#shelves.add(dir);
    this.#shelves.add(shelfOf(this.#layout, id));
  }

  /** Pending chunks are brought onto the disk while more come, and get their names then: nobody has to wait for a flush to see them. */
  #writeBehind(): void {
    const pending = [...this.#pending];
    this.#behindBytes = 0;
    this.#isWriting = true;
    beginWriting(this.#layout.dir, (isDurable) => {
      this.#isWriting = false;
      this.#isDoubtful ||= !isDurable;
      // A flush may have been faster, or it was forgotten.
      const written = isDurable ? pending.filter(([id, one]) => this.#pending.get(id) === one) : [];
      try {
        this.#wantNow(written);
        for (const [id, { path, diskBytes }] of written) {
          this.#name(id, path);
          this.#pending.delete(id);
          this.#pendingBytes -= diskBytes;
        }
      } catch {
        // The next flush meets the same, and whoever asks for it is told.
      }
    });
  }

  close(): void {
    this.#second.close();
    this.#pending.clear();
    this.#known.close();
    this.#host.rmSync(this.#own, { recursive: true, force: true });
  }

  /** Here, and counted on from now: a flush waits for it, should another thread have put it there a moment ago. */
  #isHere(id: ChunkId): boolean {
    if (this.#pending.has(id)) return true;
    const here = this.has(id);
    if (here) this.#shelves.add(shelfOf(this.#layout, id));
    return here;
  }

  /** True when it was not here. */
  #put(id: ChunkId, stored: Uint8Array): boolean {
    if (this.#isHere(id)) return false;
    if (this.#pending.size >= PENDING_FILES) this.flush();
    const path = join(this.#own, String(this.#written));
    try {
      this.#room.claim(stored.length, this.#pendingBytes);
      // Not before: a store on a full disk can be opened, read and collected.
      if (this.#written++ === 0) this.#host.mkdirSync(this.#own, { recursive: true, mode: 0o700 });
      this.#host.writeFileSync(path, stored, { flag: 'wx', mode: 0o600 });
    } catch (cause) {
      this.#host.rmSync(path, { force: true });
      throw cause instanceof TaskOrgError ? cause : storeError(cause, 'writing a chunk');
    }
    const pending = { path, diskBytes: diskBytes(stored.length) };
    this.#pending.set(id, pending);
    this.#pendingBytes += pending.diskBytes;
    this.#behindBytes += stored.length;
    if (this.#behindBytes >= WRITE_BEHIND_BYTES && !this.#isWriting && this.#makeDurable === makeDurable)
      this.#writeBehind();
    return true;
  }

  /** As `#read`; good until the next look. */
  #look(id: ChunkId): Buffer<ArrayBuffer> | 'missing' | 'spoiled' {
    return this.#read(id, this.#lent());
  }
  #lent(): Buffer<ArrayBuffer> {
    this.#scratch ??= Buffer.allocUnsafeSlow(STORED_BYTES);
    return this.#scratch;
  }

  #read(id: ChunkId, into?: Buffer<ArrayBuffer>): Buffer<ArrayBuffer> | 'missing' | 'spoiled' {
    const digest = chunkDigest(id);
    const place = pathOf(this.#layout, id);
    // In the collector's hands for a moment, it is neither gone nor to be missed.
    for (const path of [this.#pending.get(id)?.path ?? place, join(this.#layout.sweep, id), place]) {
      const bytes = readWhole(this.#host, path, into);
      if (bytes === undefined) continue;
      if (bytes !== 'unreadable' && hash('sha256', bytes, 'buffer').equals(digest)) return bytes;
      this.#setAside(id, path);
      return 'spoiled';
    }
    return 'missing';
  }

  #setAside(id: ChunkId, path: string): void {
    this.#pending.delete(id);
    const aside = join(this.#layout.spoiled, id);
    try {
      this.#host.renameSync(path, aside);
      // Another thread may have put a good one there since it was read.
      const bytes = readWhole(this.#host, aside);
      if (bytes instanceof Buffer && hash('sha256', bytes, 'buffer').equals(chunkDigest(id)))
        this.#host.renameSync(aside, pathOf(this.#layout, id));
    } catch (cause) {
      if (codeOf(cause) !== 'ENOENT') throw storeError(cause, `setting the damaged chunk ${id} aside`);
    }
  }
}

import { hash } from 'node:crypto';
import { dirname, join } from 'node:path';
import { threadId } from 'node:worker_threads';
import type { ChunkId } from '../../model/backups.ts';
import { chunkDigest, chunkIdOf, unreadableDetails } from '../../model/chunk-id.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { ChunkFiles, StoredChunk } from '../../ports/chunks.ts';
import { syncInBackground, makeDurable } from './durable.ts';
import { free } from './free.ts';
import { type StoreHost, THIS_MACHINE } from './host.ts';
import { KnownChunks } from './known-chunks.ts';
import {
  codeOf,
  type Layout,
  layoutOf,
  ownerName,
  pathOf,
  prepareLayout,
  shardOf,
  moveToShard,
  storeError,
} from './layout.ts';
import { readWhole, setTime, touch } from './file-access.ts';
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
  readonly isUnencrypted?: boolean;
}

/** Written before the disk is told to begin. */
const WRITE_BEHIND_BYTES = 32 * 1024 * 1024;
/** Written and not in place yet; one more flushes first. */
const PENDING_FILES = 16_384;
/** Smaller chunks are sealed again faster than looked up, and would drive the large ones out of the table. */
const MIN_KNOWN_BYTES = 32 * 1024;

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
  return new ThreadChunkFiles(layout, options);
}

interface Pending {
  readonly path: string;
  readonly diskBytes: number;
}

class ThreadChunkFiles implements OpenChunkFiles {
  readonly #host: StoreHost;
  readonly #layout: Layout;
  readonly #dataKeys: readonly Uint8Array[];
  #cachedSealing: Sealing | undefined;
  readonly #quota: Quota;
  readonly #known: KnownChunks;
  readonly #sealer: ParallelSealer;
  readonly #writeDir: string;
  readonly #makeDurable: typeof makeDurable;
  readonly #isSteady: boolean;
  readonly #isCache: boolean;
  readonly #isUnencrypted: boolean;
  /** Chunks in this thread's own directory. */
  readonly #pending = new Map<ChunkId, Pending>();
  /** What they take on the disk. */
  #pendingBytes = 0;
  /** Since the disk was told to begin. */
  #bytesSinceSync = 0;
  /** It has begun, and this thread has not heard yet that it is done: a long capture hears nothing, and must not begin it again and again. */
  #isSyncing = false;
  /** It failed: of an error of the disk the next syncfs may not hear any more, an fsync of the file does. */
  #hasSyncFailed = false;
  #written = 0;
  /** For stored forms that are only looked at. */
  #scratch: Buffer<ArrayBuffer> | undefined;
  /** Directories that must be on disk before a flush is done: also those of chunks that another thread may just have put there. */
  readonly #dirsToSync = new Set<string>();

  constructor(layout: Layout, options: ChunkFilesOptions) {
    this.#host = layout.host;
    this.#layout = layout;
    this.#dataKeys = options.dataKeys;
    this.#quota = new Quota(layout, options);
    this.#isCache = options.isCache === true;
    this.#isUnencrypted = options.isUnencrypted === true;
    this.#makeDurable = this.#isCache ? () => {} : makeDurable;
    this.#isSteady = options.steadyMs !== undefined;
    this.#writeDir = join(layout.write, ownerName(layout.host, threadId));
    this.#known = new KnownChunks(layout.host, join(layout.dir, 'known'), options.dataKeys[0] as Uint8Array);
    this.#sealer = new ParallelSealer(options.dataKeys, (plain) => this.#seal(plain));
  }

  /** Where chunks only come and go as they are, no key is made ready. */
  get #sealing(): Sealing {
    this.#cachedSealing ??= new Sealing(this.#dataKeys);
    return this.#cachedSealing;
  }

  store(plain: Uint8Array): StoredChunk {
    const fingerprint = this.#fingerprintOf(plain);
    return this.#findKnown(fingerprint) ?? this.#putSealed(this.#seal(plain), fingerprint);
  }

  add(stored: Uint8Array): StoredChunk {
    return this.#putSealed({ digest: hash('sha256', stored, 'buffer'), stored }, undefined);
  }

  storeLater(plain: Uint8Array, stored: (chunk: StoredChunk) => void): void {
    const fingerprint = this.#fingerprintOf(plain);
    const known = this.#findKnown(fingerprint);
    if (known !== undefined) stored(known);
    else this.#sealer.seal(plain, (sealed) => stored(this.#putSealed(sealed, fingerprint)));
  }

  settle(): void {
    this.#sealer.finish();
  }

  abandon(): void {
    this.#sealer.close();
  }

  #fingerprintOf(plain: Uint8Array): Buffer | undefined {
    return plain.length < MIN_KNOWN_BYTES ? undefined : this.#known.fingerprintOf(plain);
  }

  #findKnown(fingerprint: Buffer | undefined): StoredChunk | undefined {
    const known = fingerprint && this.#known.find(fingerprint);
    return known !== undefined && this.#useIfStored(known.id) ? { ...known, isNew: false } : undefined;
  }

  #seal(plain: Uint8Array): Sealed {
    const stored = this.#sealing.seal(plain);
    return { digest: hash('sha256', stored, 'buffer'), stored };
  }

  #putSealed({ digest, stored }: Sealed, fingerprint: Buffer | undefined): StoredChunk {
    const chunk = { id: chunkIdOf(digest), storedBytes: stored.length };
    const isNew = this.#put(chunk.id, stored);
    free(stored);
    if (fingerprint !== undefined) this.#known.remember(fingerprint, chunk);
    return { ...chunk, isNew };
  }

  load(id: ChunkId): Uint8Array {
    const quick = this.#isUnencrypted ? this.#loadByChecksum(id) : undefined;
    if (quick !== undefined) return quick;
    const stored = this.#readIntoScratch(id);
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
    return this.#isUnencrypted ? unframed(stored) : this.#sealing.open(stored);
  }

  /** Its own checksum tells whether it is whole: its digest would take as long again. Undefined: `load` finds out why. */
  #loadByChecksum(id: ChunkId): Uint8Array | undefined {
    const bytes = readWhole(this.#host, this.#pending.get(id)?.path ?? pathOf(this.#layout, id), this.#scratchBuffer());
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
    const stored = this.#readIntoScratch(id);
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
    return this.#pending.has(id) || this.#dirsToSync.has(shardOf(this.#layout, id));
  }

  exists(id: ChunkId): boolean {
    return this.#pending.has(id) || this.#host.existsSync(pathOf(this.#layout, id));
  }

  has(id: ChunkId): boolean {
    return this.#pending.has(id) || touch(this.#host, pathOf(this.#layout, id));
  }

  flush(): void {
    const pending = [...this.#pending];
    try {
      this.#touchPending(pending);
      this.#makeDurable(
        this.#host,
        pending.map(([, { path }]) => path),
        this.#layout.dir,
        this.#hasSyncFailed,
      );
      this.#hasSyncFailed = false;
      for (const [id, { path }] of pending) this.#publish(id, path);
      this.#makeDurable(this.#host, [...this.#dirsToSync], this.#layout.dir);
      this.#dirsToSync.clear();
    } catch (cause) {
      // After a failed fsync nobody knows what is on disk.
      for (const [, { path }] of pending) this.#host.rmSync(path, { force: true });
      throw storeError(cause, 'writing chunks');
    } finally {
      this.#pending.clear();
      this.#pendingBytes = 0;
      this.#bytesSinceSync = 0;
    }
  }

  /** Some may wait since a snapshot that failed long ago, and be counted on by the present one. */
  #touchPending(pending: readonly [ChunkId, Pending][]): void {
    if (this.#isSteady) for (const [, { path }] of pending) setTime(this.#host, path);
  }

  /** Only what is whole on disk gets its name: a power cut leaves no torn chunk behind. */
  #publish(id: ChunkId, path: string): void {
    if (touch(this.#host, pathOf(this.#layout, id))) this.#host.rmSync(path);
    else if (moveToShard(this.#layout, id, path))
      for (const dir of [this.#layout.dir, dirname(this.#layout.dir)]) this.#dirsToSync.add(dir);
    this.#dirsToSync.add(shardOf(this.#layout, id));
  }

  /** Pending chunks are brought onto the disk while more come, and get their names then: nobody has to wait for a flush to see them. */
  #writeBehind(): void {
    const pending = [...this.#pending];
    this.#bytesSinceSync = 0;
    this.#isSyncing = true;
    syncInBackground(this.#layout.dir, (isDurable) => {
      this.#isSyncing = false;
      this.#hasSyncFailed ||= !isDurable;
      // A flush may have been faster, or it was forgotten.
      const written = isDurable ? pending.filter(([id, one]) => this.#pending.get(id) === one) : [];
      try {
        this.#touchPending(written);
        for (const [id, { path, diskBytes }] of written) {
          this.#publish(id, path);
          this.#pending.delete(id);
          this.#pendingBytes -= diskBytes;
        }
      } catch {
        // The next flush meets the same, and whoever asks for it is told.
      }
    });
  }

  close(): void {
    this.#sealer.close();
    this.#pending.clear();
    this.#known.close();
    this.#host.rmSync(this.#writeDir, { recursive: true, force: true });
  }

  /** Here, and counted on from now: a flush waits for it, should another thread have put it there a moment ago. */
  #useIfStored(id: ChunkId): boolean {
    if (this.#pending.has(id)) return true;
    const here = this.has(id);
    if (here) this.#dirsToSync.add(shardOf(this.#layout, id));
    return here;
  }

  /** True when it was not here. */
  #put(id: ChunkId, stored: Uint8Array): boolean {
    if (this.#useIfStored(id)) return false;
    if (this.#pending.size >= PENDING_FILES) this.flush();
    const path = join(this.#writeDir, String(this.#written));
    try {
      this.#quota.claim(stored.length, this.#pendingBytes);
      // Not before: a store on a full disk can be opened, read and collected.
      if (this.#written++ === 0) this.#host.mkdirSync(this.#writeDir, { recursive: true, mode: 0o700 });
      this.#host.writeFileSync(path, stored, { flag: 'wx', mode: 0o600 });
    } catch (cause) {
      this.#host.rmSync(path, { force: true });
      throw cause instanceof TaskOrgError ? cause : storeError(cause, 'writing a chunk');
    }
    const pending = { path, diskBytes: diskBytes(stored.length) };
    this.#pending.set(id, pending);
    this.#pendingBytes += pending.diskBytes;
    this.#bytesSinceSync += stored.length;
    if (this.#bytesSinceSync >= WRITE_BEHIND_BYTES && !this.#isSyncing && this.#makeDurable === makeDurable)
      this.#writeBehind();
    return true;
  }

  /** As `#read`; good until the next look. */
  #readIntoScratch(id: ChunkId): Buffer<ArrayBuffer> | 'missing' | 'spoiled' {
    return this.#read(id, this.#scratchBuffer());
  }
  #scratchBuffer(): Buffer<ArrayBuffer> {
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
      this.#quarantine(id, path);
      return 'spoiled';
    }
    return 'missing';
  }

  #quarantine(id: ChunkId, path: string): void {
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

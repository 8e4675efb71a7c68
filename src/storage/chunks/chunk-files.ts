import { hash } from 'node:crypto';
import { dirname, join } from 'node:path';
import { threadId } from 'node:worker_threads';
import type { ChunkId } from '#model/backups.ts';
import { chunkDigest, chunkIdOf, unreadableDetails } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ChunkFiles, StoredChunk } from '#ports/chunks.ts';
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

/** Can be passed to a worker as it is. */
export interface ChunkFilesOptions extends QuotaOptions {
  /** `<data directory>/chunks`, created if missing. */
  readonly dir: string;
  /** Newest first. The newest encrypts; any of them decrypts. */
  readonly dataKeys: readonly Uint8Array[];
  /** The directory's `steadyTime`, for a store whose chunks are collected by age. */
  readonly steadyMs?: number;
  /** For data that can be fetched again: nothing is synced, so a power cut may damage it. */
  readonly isCache?: boolean;
  /** Chunks use `unencrypted-format.ts` and are written with `add` instead of `store`. */
  readonly isUnencrypted?: boolean;
}

/** A background sync starts after this many bytes. */
const WRITE_BEHIND_BYTES = 32 * 1024 * 1024;
/** With this many unflushed chunks or bytes, the next write flushes first. Dirty pages would delay every other program's fsync. */
const PENDING_FILES = 16_384;
const PENDING_BYTES = 96 * 1024 * 1024;
/** Smaller chunks are faster to seal again than to look up in `KnownChunks`, and would evict the large ones. */
const MIN_KNOWN_BYTES = 32 * 1024;

export interface OpenChunkFiles extends ChunkFiles {
  /** Stores a stored form that the caller produced, and frees its buffer. */
  add(stored: Uint8Array): StoredChunk;
  /** Returns the stored size if the bytes match the id. */
  verify(id: ChunkId): number | 'missing' | 'spoiled';
  /** Like `raw`, for a receiver that verifies the bytes itself. */
  unverified(id: ChunkId): Uint8Array | undefined;
  /** True if this thread has taken the chunk but it is not durable yet. */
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
  readonly #sealing: Sealing;
  readonly #quota: Quota;
  readonly #known: KnownChunks;
  readonly #sealer: ParallelSealer;
  readonly #writeDir: string;
  readonly #makeDurable: typeof makeDurable;
  readonly #isSteady: boolean;
  readonly #isCache: boolean;
  readonly #isUnencrypted: boolean;
  /** Chunks that are still in this thread's write directory. */
  readonly #pending = new Map<ChunkId, Pending>();
  #pendingBytes = 0;
  #bytesSinceSync = 0;
  /** A long capture blocks the event loop and does not see the background sync end. It must not start one after another. */
  #isSyncing = false;
  /** After a failed background sync, the next syncfs may no longer report the disk error. An fsync of each file does. */
  #hasSyncFailed = false;
  #written = 0;
  /** For stored forms that are not returned to the caller. */
  #scratch: Buffer<ArrayBuffer> | undefined;
  /** The next flush syncs these. Includes the shards of reused chunks, which another thread may have just renamed into place. */
  readonly #dirsToSync = new Set<string>();

  constructor(layout: Layout, options: ChunkFilesOptions) {
    this.#host = layout.host;
    this.#layout = layout;
    this.#sealing = new Sealing(options.dataKeys);
    this.#quota = new Quota(layout, options);
    this.#isCache = options.isCache === true;
    this.#isUnencrypted = options.isUnencrypted === true;
    this.#makeDurable = this.#isCache ? () => {} : makeDurable;
    this.#isSteady = options.steadyMs !== undefined;
    this.#writeDir = join(layout.write, ownerName(layout.host, threadId));
    this.#known = new KnownChunks(layout.host, join(layout.dir, 'known'), options.dataKeys);
    this.#sealer = new ParallelSealer(options.dataKeys, (plain) => this.#seal(plain));
  }

  store(plain: Uint8Array, kept?: ChunkId | null): StoredChunk {
    const fingerprint = this.#fingerprintOf(plain);
    const known = this.#findKnown(fingerprint);
    if (known !== undefined) return known;
    const sealed = this.#seal(plain);
    const isKept = chunkIdOf(sealed.digest) === kept && this.exists(kept);
    return isKept
      ? { id: kept, storedBytes: sealed.stored.length, isNew: false }
      : this.#putSealed(sealed, fingerprint);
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

  rememberPiece(id: ChunkId, from: number, bytes: Uint8Array): void {
    this.#known.rememberPiece(id, from, bytes);
  }

  matchesPiece(id: ChunkId, from: number, bytes: Uint8Array): boolean | undefined {
    return this.#known.matchesPiece(id, from, bytes);
  }

  #open(stored: Uint8Array): Buffer {
    return this.#isUnencrypted ? unframed(stored) : this.#sealing.open(stored);
  }

  /** Trusts the zstd checksum, because checking the digest would double the time. On undefined, `load` finds the cause. */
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
    // A rename after a background sync is durable only after a flush, too.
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
      // After a failed fsync, the files' contents on disk are unknown.
      for (const [, { path }] of pending) this.#host.rmSync(path, { force: true });
      throw storeError(cause, 'writing chunks');
    } finally {
      this.#pending.clear();
      this.#pendingBytes = 0;
      this.#bytesSinceSync = 0;
    }
  }

  /** A chunk may have been pending since a snapshot that failed long ago. If the current one uses it, it must not look old. */
  #touchPending(pending: readonly [ChunkId, Pending][]): void {
    if (this.#isSteady) for (const [, { path }] of pending) setTime(this.#host, path);
  }

  /** Renames a synced chunk into place. Syncing first means that a power cut cannot leave a torn chunk under its id. */
  #publish(id: ChunkId, path: string): void {
    if (touch(this.#host, pathOf(this.#layout, id))) this.#host.rmSync(path);
    else if (moveToShard(this.#layout, id, path))
      for (const dir of [this.#layout.dir, dirname(this.#layout.dir)]) this.#dirsToSync.add(dir);
    this.#dirsToSync.add(shardOf(this.#layout, id));
  }

  /** Syncs pending chunks while more are written and then publishes them, so that other threads see them before the flush. */
  #writeBehind(): void {
    const pending = [...this.#pending];
    this.#bytesSinceSync = 0;
    this.#isSyncing = true;
    syncInBackground(this.#layout.dir, (isDurable) => {
      this.#isSyncing = false;
      this.#hasSyncFailed ||= !isDurable;
      // Skips chunks that were flushed or discarded meanwhile.
      const written = isDurable ? pending.filter(([id, one]) => this.#pending.get(id) === one) : [];
      try {
        this.#touchPending(written);
        for (const [id, { path, diskBytes }] of written) {
          this.#publish(id, path);
          this.#pending.delete(id);
          this.#pendingBytes -= diskBytes;
        }
      } catch {
        // The next flush hits the same error and reports it to its caller.
      }
    });
  }

  close(): void {
    this.#sealer.close();
    this.#pending.clear();
    this.#known.close();
    this.#host.rmSync(this.#writeDir, { recursive: true, force: true });
  }

  /** Like `has`, and makes the next flush sync the chunk's shard, in case another thread has only just renamed it. */
  #useIfStored(id: ChunkId): boolean {
    if (this.#pending.has(id)) return true;
    const here = this.has(id);
    if (here) this.#dirsToSync.add(shardOf(this.#layout, id));
    return here;
  }

  /** Returns true if the chunk is new. */
  #put(id: ChunkId, stored: Uint8Array): boolean {
    if (this.#useIfStored(id)) return false;
    if (this.#pending.size >= PENDING_FILES || this.#pendingBytes >= PENDING_BYTES) this.flush();
    const path = join(this.#writeDir, String(this.#written));
    try {
      this.#quota.claim(stored.length, this.#pendingBytes);
      // Created only now, so that a store on a full disk can still be opened, read and collected.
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

  /** The result is valid until the scratch buffer is used again. */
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
    // The collector may move a chunk to `sweep/` and back at any moment, so check its place, there, and its place again.
    for (const path of [this.#pending.get(id)?.path ?? place, join(this.#layout.sweep, id), place]) {
      const bytes = readWhole(this.#host, path, into);
      if (bytes === undefined) continue;
      if (bytes !== 'unreadable' && hash('sha256', bytes, 'buffer').equals(digest)) return bytes;
      return this.#quarantine(id, path) ?? 'spoiled';
    }
    return 'missing';
  }

  /** Reads the file once more. If it is intact now, it stays in the store and is returned. */
  #quarantine(id: ChunkId, path: string): Buffer<ArrayBuffer> | undefined {
    this.#pending.delete(id);
    const aside = join(this.#layout.spoiled, id);
    try {
      this.#host.renameSync(path, aside);
      // Another thread may have replaced the damaged file with a good one since it was read.
      const bytes = readWhole(this.#host, aside);
      if (typeof bytes !== 'object' || !hash('sha256', bytes, 'buffer').equals(chunkDigest(id))) return undefined;
      this.#host.renameSync(aside, pathOf(this.#layout, id));
      return bytes;
    } catch (cause) {
      if (codeOf(cause) !== 'ENOENT') throw storeError(cause, `setting the damaged chunk ${id} aside`);
      return undefined;
    }
  }
}

import type { ChunkId } from '#model/backups.ts';

/** Synchronous access to local chunks (encrypted pieces of backups), for worker threads, which may share a store. */
export interface ChunkFiles {
  /**
   * Compresses, encrypts and stores the bytes unless they are already stored. Under one data key, equal bytes get the
   * same id. Durable only after `flush`. Throws disk_full at the quota or the free-space reserve. `kept` names a
   * durable chunk that is safe from collection: if the bytes match it, not even its timestamp is written.
   */
  store(plain: Uint8Array, kept?: ChunkId | null): StoredChunk;
  /**
   * Like `store`, but a second thread may do the work. `stored` runs during this or a later call, at the latest in `settle`, and
   * errors are thrown from that call. The caller may reuse `plain` when this returns.
   */
  storeLater(plain: Uint8Array, stored: (chunk: StoredChunk) => void): void;
  /** Finishes all `storeLater` calls. */
  settle(): void;
  /** Drops the unfinished `storeLater` calls without running their callbacks. */
  abandon(): void;
  /** Verified plain bytes, owned by the caller. Throws not_found, or `internal` if damaged (and quarantines it). */
  load(id: ChunkId): Uint8Array;
  /** Caches a keyed hash of `bytes`, which must have been loaded from the chunk at offset `from`. */
  rememberPiece(id: ChunkId, from: number, bytes: Uint8Array): void;
  /** Whether `bytes` equal the chunk's at offset `from`, by the cached hash and without loading it. Undefined if none is cached. */
  matchesPiece(id: ChunkId, from: number, bytes: Uint8Array): boolean | undefined;
  /** Only where content is sent instead of stored: whether these bytes would get that id. */
  isSentAs?(id: ChunkId, plain: Uint8Array): boolean;
  /** Stores a chunk from a peer, in stored form. Throws invalid_input if the bytes do not match the id. Durable after `flush`. */
  accept(id: ChunkId, stored: Uint8Array): void;
  /** The verified stored form in a new buffer, or undefined if the chunk is missing or damaged. */
  raw(id: ChunkId): Uint8Array<ArrayBuffer> | undefined;
  has(id: ChunkId): boolean;
  /** Like `has`, but does not restart the chunk's grace period, so the caller must not rely on the chunk staying. */
  exists(id: ChunkId): boolean;
  /**
   * Makes everything stored or accepted through this object durable and visible to other threads, which may have seen some of it
   * earlier. If it throws, anything written since the last flush may be lost and must be stored again.
   */
  flush(): void;
  /** Discards unflushed chunks. */
  close(): void;
}

export type ChunkLoader = Pick<ChunkFiles, 'load'>;

export interface StoredChunk {
  readonly id: ChunkId;
  readonly storedBytes: number;
  readonly isNew: boolean;
}

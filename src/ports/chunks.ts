import type { ChunkId } from '../model/backups.ts';

/**
 * Chunks on this machine's disk, in their stored form. Synchronous: used inside worker threads, where it is the fastest; the
 * agent's own thread never calls it. One directory may be used by several threads at once.
 */
export interface ChunkFiles {
  /**
   * Compresses, encrypts and stores plain bytes unless they are there already. Deterministic under one data key: the same bytes
   * give the same id. Durable only after `flush`. Throws disk_full when the quota or the ballast would be touched.
   */
  store(plain: Uint8Array): StoredChunk;
  /**
   * As `store`, for much at once: another thread may do a part of it meanwhile. `stored` is called now or in a later call, at the
   * latest by `settle`; what it or the storing throws comes out there. The bytes are the caller's again when this returns.
   */
  storeLater(plain: Uint8Array, stored: (chunk: StoredChunk) => void): void;
  /** All that was given to `storeLater` is stored. */
  settle(): void;
  /** What was given to `storeLater` and is not stored yet is forgotten: its `stored` is never called. */
  abandon(): void;
  /**
   * Decrypted and verified, in memory that is the caller's to free. Throws not_found when it is not here, `internal` with a plain message when
   * it is spoiled (it is then set aside).
   */
  load(id: ChunkId): Uint8Array;
  /** Takes a chunk in its stored form from a peer; throws invalid_input when the bytes are not those of the id. Durable after `flush`. */
  accept(id: ChunkId, stored: Uint8Array): void;
  /** Stored form, verified, in a buffer of its own; undefined when it is not here. */
  raw(id: ChunkId): Uint8Array<ArrayBuffer> | undefined;
  has(id: ChunkId): boolean;
  /** The same of whoever only looks, and does not count on it from now. */
  exists(id: ChunkId): boolean;
  /**
   * Everything stored or accepted through this value so far is on disk (batched), and other threads see it; they may have seen a part of it
   * before. When it throws, what was written since the last flush may be gone: store it again.
   */
  flush(): void;
  /** Forgets what was not flushed. */
  close(): void;
}

/** What whoever only reads them needs. */
export type ChunkLoader = Pick<ChunkFiles, 'load'>;

export interface StoredChunk {
  readonly id: ChunkId;
  readonly storedBytes: number;
  /** It was not here before. */
  readonly isNew: boolean;
}

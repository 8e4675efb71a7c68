import type { ChunkId } from '../model/backups.ts';
import type { DirectChunks } from './direct-chunks.ts';

/**
 * The chunk store of this machine as the agent's own thread sees it: everything happens on a worker thread. Beside it, other threads
 * may store and load chunks (`ChunkFiles`).
 */
export interface ChunkStore extends DirectChunks {
  /**
   * Which of them are here. Those are not collected for `leaseMs`, whatever crashes; ask again before it ends where a backup takes
   * longer. At most LIMITS.chunkIdsPerCall.
   */
  has(ids: readonly ChunkId[], leaseMs: number, signal: AbortSignal): Promise<readonly boolean[]>;
  /**
   * Takes chunks from a peer, in their stored form; they are on disk when it resolves, and kept as by `has`. Throws invalid_input
   * when bytes are not those of their id, disk_full; those before it may be here then. At most LIMITS.chunkIdsPerCall. `later`: they are
   * on disk, and seen by other threads, once `flush` has resolved. The bytes change hands: they are not to be used afterwards.
   */
  accept(chunks: readonly StoredBytes[], leaseMs: number, signal: AbortSignal, later?: boolean): Promise<void>;
  /** Everything accepted so far is on disk when it resolves. A sync takes its time, however little there is: not too often. */
  flush(signal: AbortSignal): Promise<void>;
  /**
   * Chunks in their stored form, verified, in the order of `ids`; undefined for those that are not here. Ends early, after the chunk
   * that brings it to `maxBytes`: ask again for the others.
   */
  raw(
    ids: readonly ChunkId[],
    maxBytes: number,
    signal: AbortSignal,
  ): Promise<readonly (Uint8Array<ArrayBuffer> | undefined)[]>;
  usage(signal: AbortSignal): Promise<ChunkUsage>;
  /**
   * Reads chunks again and verifies them, from where the last call ended (null: from the first), about `maxBytes` a call: the caller
   * sets the pace.
   */
  scrub(after: string | null, maxBytes: number, signal: AbortSignal): Promise<Scrubbed>;
  /**
   * Mark and sweep: deletes what is not among `live`, not kept by `has` or `accept`, and was last stored or asked for more than
   * `graceMs` ago. Chunks stored or asked for meanwhile survive. The grace must be longer than the longest backup or restore takes
   * until its record is committed. One at a time: throws busy.
   */
  collect(live: Ids, graceMs: number, signal: AbortSignal): Promise<Collected>;
  close(): Promise<void>;
}

export type Ids = AsyncIterable<readonly ChunkId[]> | Iterable<readonly ChunkId[]>;

export interface StoredBytes {
  readonly id: ChunkId;
  readonly stored: Uint8Array;
}

export interface ChunkUsage {
  /** Estimated from a part of the store where it is large, about 2 % off. */
  readonly usedBytes: number;
  readonly chunks: number;
  readonly quotaBytes: number;
  readonly ballastBytes: number;
  /** Free on the disk, to whoever comes. */
  readonly freeBytes: number;
  /** What can still be stored before the quota or the ballast is reached. */
  readonly availableBytes: number;
}

export interface Scrubbed {
  /** Damaged and set aside, now or earlier, and no good one has come since: to be fetched again. */
  readonly spoiled: readonly ChunkId[];
  readonly verifiedBytes: number;
  /** For the next call; null: that was the last chunk. */
  readonly next: string | null;
}

export interface Collected {
  readonly deleted: number;
  readonly freedBytes: number;
  readonly kept: number;
}

import type { ChunkId } from '../model/backups.ts';

/**
 * Transfers chunks between worker threads over dedicated connections, so that a large transfer costs the agents' main threads
 * nothing. If no such connection can be made, callers fall back to a `Transport` stream.
 */
export interface DirectChunks {
  /** Lets one other machine fetch chunks from here for DIRECT_OFFER_MS. Throws unreachable if this store cannot listen. */
  offerDirect(signal: AbortSignal): Promise<DirectOffer>;
  /**
   * Fetches chunks, stores them like `accept` with `later`, and yields them as they arrive. Chunks that the other machine lacks
   * are skipped. Throws unreachable if the connection fails, invalid_input if bytes do not match their id (the sender does not
   * verify them), or disk_full.
   */
  fetchDirect(wanted: WantedChunks, signal: AbortSignal): AsyncIterable<readonly ArrivedChunk[]>;
}

/** Contains a secret: send it only over an encrypted connection. */
export interface DirectOffer {
  readonly port: number;
  /** TLS with a pre-shared key (RFC 8446, section 2.2). */
  readonly identity: string;
  readonly key: Uint8Array;
}

export const DIRECT_OFFER_MS = 10 * 60_000;

export interface WantedChunks {
  /** IP address of the machine that made the offer. */
  readonly host: string;
  readonly offer: DirectOffer;
  /** At most LIMITS.chunkIdsPerCall. */
  readonly ids: readonly ChunkId[];
  /** How long the chunks are pinned, as in `accept`. */
  readonly leaseMs: number;
}

export interface ArrivedChunk {
  readonly id: ChunkId;
  readonly storedBytes: number;
}

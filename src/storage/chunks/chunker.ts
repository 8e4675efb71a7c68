import { hkdfSync } from 'node:crypto';
import { newestKey } from '#model/data-keys.ts';
import { LIMITS } from '#model/limits.ts';
import { derivedFrom } from './key-ring.ts';

// Content-defined chunking: FastCDC (Xia et al., "FastCDC: a Fast and Efficient Content-Defined Chunking Approach for Data
// Deduplication", USENIX ATC 2016), sections 3.2 (gear hash), 3.4 (no cut below the minimum) and 3.5 (normalized chunking, level
// 2). An insertion moves only the nearby boundaries, so the rest of the file is not stored again. Differences from the paper:
// - The gear table is derived from the cluster's data key, so chunk lengths do not reveal known files to an outsider.
// - The hash has 32 bits, which JavaScript adds fast. Its highest bits decide, because they depend on the most bytes.
// - The hash is warmed up before the minimum, so a boundary depends only on the 32 bytes before it.

export interface ChunkSizes {
  readonly minBytes: number;
  /** A power of two. */
  readonly averageBytes: number;
  readonly maxBytes: number;
}

const CHUNK_SIZES: ChunkSizes = {
  minBytes: 64 * 1024,
  averageBytes: 256 * 1024,
  maxBytes: LIMITS.chunkBytes,
};

/** The hash depends on this many preceding bytes. */
const WINDOW_BYTES = 32;
/** Normalization: a boundary needs this many more zero bits before the average length, and this many fewer after it. */
const LEVEL = 2;
/** Read buffer size, in maximal chunks. Each refill copies the leftover to the front, so a larger buffer copies less. */
const BUFFER_CHUNKS = 4;

/** Follows the newest data key. */
export const chunkerFor = (dataKeys: readonly Uint8Array[]): (() => Chunker) =>
  derivedFrom(dataKeys, (keys) => new Chunker(newestKey(keys)));

export class Chunker {
  readonly #gear: Int32Array;
  readonly #sizes: ChunkSizes;
  readonly #hard: number;
  readonly #easy: number;
  /** The previous stream's buffer, for reuse. */
  #spare: Uint8Array | undefined;

  constructor(dataKey: Uint8Array, sizes: ChunkSizes = CHUNK_SIZES) {
    const bits = Math.log2(sizes.averageBytes);
    const { minBytes: min, averageBytes: average, maxBytes: max } = sizes;
    if (!Number.isInteger(bits) || bits < 6 || bits > 28 || min < WINDOW_BYTES || min > average || average > max)
      throw new RangeError(`chunk sizes must rise, the average a power of two: ${min}, ${average}, ${max}`);
    const table = new DataView(hkdfSync('sha256', dataKey, new Uint8Array(0), 'task-org gear table v1', 1024));
    this.#gear = Int32Array.from({ length: 256 }, (_, i) => table.getInt32(4 * i));
    this.#sizes = sizes;
    this.#hard = -1 << (32 - bits - LEVEL);
    this.#easy = -1 << (32 - bits + LEVEL);
  }

  /** Returns the end of the chunk at `start`. `end` must be the end of the data, or at least `maxBytes` after `start`. */
  cut(bytes: Uint8Array, start: number, end: number): number {
    const { minBytes, averageBytes, maxBytes } = this.#sizes;
    if (end - start <= minBytes) return end;
    const gear = this.#gear;
    const last = Math.min(end, start + maxBytes);
    const middle = Math.min(last, start + averageBytes);
    let at = start + minBytes - WINDOW_BYTES;
    let hash = 0;
    for (const warm = start + minBytes; at < warm; at++)
      hash = ((hash << 1) + (gear[bytes[at] as number] as number)) | 0;
    for (const hard = this.#hard; at < middle; at++) {
      hash = ((hash << 1) + (gear[bytes[at] as number] as number)) | 0;
      if ((hash & hard) === 0) return at + 1;
    }
    for (const easy = this.#easy; at < last; at++) {
      hash = ((hash << 1) + (gear[bytes[at] as number] as number)) | 0;
      if ((hash & easy) === 0) return at + 1;
    }
    return last;
  }

  /**
   * `read` fills the start of its argument and returns the byte count, or 0 at the end. Each chunk is valid until the next is
   * requested.
   */
  *stream(read: (into: Uint8Array) => number): Generator<Uint8Array, void, undefined> {
    const { maxBytes } = this.#sizes;
    const buffer = this.#spare ?? new Uint8Array(BUFFER_CHUNKS * maxBytes);
    this.#spare = undefined;
    try {
      let start = 0;
      let filled = 0;
      let ended = false;
      for (;;) {
        if (!ended && filled - start < maxBytes) {
          buffer.copyWithin(0, start, filled);
          filled -= start;
          start = 0;
          while (!ended && filled < buffer.length) {
            const got = read(buffer.subarray(filled));
            filled += got;
            ended = got === 0;
          }
        }
        if (start === filled) return;
        const end = this.cut(buffer, start, filled);
        yield buffer.subarray(start, end);
        start = end;
      }
    } finally {
      this.#spare = buffer;
    }
  }
}

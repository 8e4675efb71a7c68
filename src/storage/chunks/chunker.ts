import { hkdfSync } from 'node:crypto';
import { LIMITS } from '../../model/limits.ts';

// Cuts data where its content says so: FastCDC (Xia et al., "FastCDC: a Fast and Efficient Content-Defined Chunking Approach for
// Data Deduplication", USENIX ATC 2016), sections 3.2 (gear hash), 3.4 (nothing is cut below the minimum) and 3.5 (normalized
// chunking, level 2). An insertion moves the borders around it only, so that the rest of a file is stored once.
// Departs from the paper: the gear table comes from the cluster's data key, so that chunk lengths tell a stranger nothing about
// known files; the hash is 32 bits wide, which is what JavaScript adds fast, and its highest bits decide, which depend on the
// most bytes; it is warmed up before the minimum, so that a border depends on the 32 bytes before it and on nothing else.

export interface ChunkSizes {
  readonly minBytes: number;
  /** A power of two. */
  readonly averageBytes: number;
  readonly maxBytes: number;
}

export const CHUNK_SIZES: ChunkSizes = {
  minBytes: 64 * 1024,
  averageBytes: 256 * 1024,
  maxBytes: LIMITS.chunkBytes,
};

/** Bytes that the hash remembers. */
const WINDOW_BYTES = 32;
/** Normalization: the border is this many bits harder to meet before the average length, and easier after it. */
const LEVEL = 2;
/** Read buffer, in chunks of the greatest length: what is left over at its end is moved to its start, so the fewer ends the better. */
const BUFFER_CHUNKS = 4;

export class Chunker {
  readonly #gear: Int32Array;
  readonly #sizes: ChunkSizes;
  readonly #hard: number;
  readonly #easy: number;
  /** Of the last stream, for the next. */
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

  /**
   * End of the chunk that begins at `start`. The bytes up to `end` must be all there are, or at least the greatest length of a
   * chunk.
   */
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

  /** Chunks of bytes that are in memory already: views of them, nothing is copied. */
  *split(bytes: Uint8Array): Generator<Uint8Array, void, undefined> {
    for (let start = 0; start < bytes.length; ) {
      const end = this.cut(bytes, start, bytes.length);
      yield bytes.subarray(start, end);
      start = end;
    }
  }

  /**
   * Chunks of a stream of any length. `read` fills the beginning of what it is given and says how much it filled; 0 = the end.
   * Each chunk is a view of a buffer that is used again: good until the next one is asked for.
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

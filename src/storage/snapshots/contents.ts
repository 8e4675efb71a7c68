import { createSecretKey, hash, type KeyObject } from 'node:crypto';
import type { ChunkId } from '../../model/backups.ts';
import { LIMITS } from '../../model/limits.ts';
import type { ChunkFiles, StoredChunk } from '../../ports/chunks.ts';
import { free } from '../chunks/free.ts';
import { gmac } from '../chunks/gmac.ts';
import { type ReadAt, readerOf } from './read-at.ts';
import { dataAfter, type FileStat } from './system-calls.ts';
import type { FileContent, Piece } from './tree.ts';

// Contents of files as pieces of chunks. Files up to PACKED_BYTES share chunks with their neighbours; larger ones are cut where
// their content says so.

/** Cuts a stream into chunks; each is good until the next is asked for. */
export interface ContentChunker {
  stream(read: (into: Uint8Array) => number): Generator<Uint8Array, void, undefined>;
}

export const PACKED_BYTES = 64 * 1024;
/** A pack may end from here on, after a file whose content says so: then a changed file moves the borders around it only. */
const PACK_MAY_END_BYTES = 256 * 1024;
/** Compared with what is known in pieces of this size at most. */
const COMPARE_BYTES = LIMITS.chunkBytes;
/** Pieces forced by writes in place are never joined again; from this many on a file is cut anew as a whole. */
const tooManyPieces = (size: number): number => 16 + size / (32 * 1024);
const DIGEST_BYTES = 16;

/** A stretch of a file as it is now: as known before, or to be stored. */
export type Stretch =
  | { readonly is: 'same'; readonly piece: Piece }
  | { readonly is: 'hole'; readonly length: number }
  | { readonly is: 'fresh'; readonly at: number; readonly length: number };

/** Pieces of a large file that may still be where they were, with their places. */
export function* comparable(before: FileContent | undefined, size: number): Generator<[piece: Piece, at: number]> {
  const known = before?.digest === undefined ? (before?.pieces ?? []) : [];
  let at = 0;
  for (const [i, piece] of known.entries()) {
    const end = at + piece.length;
    // The last chunk ended with the file, not where its content said so: in a file that grew it grows too.
    if (end > size || (i === known.length - 1 && end !== size && piece.chunk !== null)) return;
    yield [piece, at];
    at = end;
  }
}

export const digestOf = (bytes: Uint8Array): Uint8Array => hash('sha256', bytes, 'buffer').subarray(0, DIGEST_BYTES);

export class Contents {
  readonly #chunks: ChunkFiles;
  readonly #chunker: ContentChunker;
  readonly #tagKey: KeyObject;
  readonly #guard: () => void;
  readonly #buffer = Buffer.allocUnsafeSlow(COMPARE_BYTES);
  readonly #pack = Buffer.allocUnsafeSlow(LIMITS.chunkBytes);
  #packed = 0;
  #packPieces: Piece[] = [];
  /** Pieces cut by this capture: where a file was written lately, and may be written again. */
  readonly fresh = new Set<Piece>();
  newBytes = 0;
  newChunks = 0;

  /** `guard` is called between steps and throws when the work is to end. */
  constructor(chunks: ChunkFiles, chunker: ContentChunker, tagKey: Uint8Array, guard: () => void) {
    this.#chunks = chunks;
    this.#chunker = chunker;
    this.#tagKey = createSecretKey(tagKey);
    this.#guard = guard;
  }

  store(bytes: Uint8Array): ChunkId {
    const stored = this.#chunks.store(bytes);
    this.#count(stored);
    return stored.id;
  }

  /** The pieces name their chunk after `settle`, if not before. */
  #storeLater(bytes: Uint8Array, pieces: readonly Piece[]): void {
    this.#chunks.storeLater(bytes, (stored) => {
      this.#count(stored);
      for (const piece of pieces) piece.chunk = stored.id;
    });
  }

  #count({ isNew, storedBytes }: StoredChunk): void {
    if (!isNew) return;
    this.newBytes += storedBytes;
    this.newChunks++;
  }

  /** A small file's whole content. What it held before is kept when it is the same. */
  pack(bytes: Uint8Array, before: FileContent | undefined): FileContent {
    const digest = digestOf(bytes);
    if (before?.digest !== undefined && Buffer.compare(before.digest, digest) === 0) return before;
    if (bytes.length === 0) return { pieces: [], digest };
    if (this.#packed + bytes.length > this.#pack.length) this.#endPack();
    this.#pack.set(bytes, this.#packed);
    const piece: Piece = { length: bytes.length, chunk: '' as ChunkId, from: this.#packed, tag: undefined };
    this.#packPieces.push(piece);
    this.#packed += bytes.length;
    if (this.#packed >= PACK_MAY_END_BYTES && (digest[0] as number) < 8) this.#endPack();
    return { pieces: [piece], digest };
  }

  #endPack(): void {
    if (this.#packed === 0) return;
    this.#storeLater(this.#pack.subarray(0, this.#packed), this.#packPieces);
    this.#packed = 0;
    this.#packPieces = [];
  }

  /** Until then some pieces name no chunk. */
  settle(): void {
    this.#endPack();
    this.#chunks.settle();
  }

  /** Where an open file is as it was known to be, and where not. Nothing is stored. Each piece is read, unless `isStill` knows better. */
  compare(
    fd: number,
    { size, blocks }: Pick<FileStat, 'size' | 'blocks'>,
    before: FileContent | undefined,
    isUnchanged: (piece: Piece, at: number) => boolean = (piece, at) => this.isUnchanged(fd, at, piece),
  ): Stretch[] {
    const sparse = blocks * 512 < size;
    const found: Stretch[] = [];
    let freshFrom = 0;
    const fresh = (to: number): void => {
      if (to > freshFrom) found.push(...this.#layout(fd, freshFrom, to, sparse));
    };
    for (const [piece, at] of comparable(before, size)) {
      this.#guard();
      if (!isUnchanged(piece, at)) continue;
      fresh(at);
      found.push({ is: 'same', piece });
      freshFrom = at + piece.length;
    }
    fresh(size);
    return found;
  }

  isUnchanged(fd: number, at: number, piece: Piece): boolean {
    if (piece.chunk === null) {
      const data = dataAfter(fd, at);
      return data === undefined || data.start >= at + piece.length;
    }
    if (piece.length > this.#buffer.length) return false;
    const bytes = this.#buffer.subarray(0, piece.length);
    if (readerOf(fd)(bytes, at) !== piece.length) return false;
    if (piece.tag !== undefined) return Buffer.compare(gmac(this.#tagKey, bytes), piece.tag) === 0;
    if (!this.#isInChunk(bytes, piece)) return false;
    piece.tag = gmac(this.#tagKey, bytes);
    return true;
  }

  /** Of what a restore laid out. */
  #isInChunk(bytes: Uint8Array, { chunk, from, length }: Piece): boolean {
    try {
      const plain = this.#chunks.load(chunk as ChunkId);
      const isSame = Buffer.compare(plain.subarray(from, from + length), bytes) === 0;
      free(plain);
      return isSame;
    } catch {
      return false; // gone or damaged: it is stored anew
    }
  }

  /** Data and holes between two places. */
  #layout(fd: number, from: number, to: number, sparse: boolean): Stretch[] {
    if (!sparse) return [{ is: 'fresh', at: from, length: to - from }];
    const found: Stretch[] = [];
    for (let at = from; at < to; ) {
      const data = dataAfter(fd, at) ?? { start: to, end: to };
      const start = Math.min(data.start, to);
      const end = Math.min(data.end, to);
      if (start > at) found.push({ is: 'hole', length: start - at });
      if (end > start) found.push({ is: 'fresh', at: start, length: end - start });
      at = Math.max(end, start);
    }
    return found;
  }

  /** Stores the fresh stretches and gives the whole. `read` reads at the places that the fresh stretches name. */
  storeStretches(stretches: readonly Stretch[], read: ReadAt): FileContent {
    const pieces: Piece[] = [];
    for (const stretch of stretches) {
      if (stretch.is === 'same') pieces.push(stretch.piece);
      else if (stretch.is === 'hole') pieces.push({ length: stretch.length, chunk: null, from: 0, tag: undefined });
      else this.#cut(stretch.at, stretch.length, read, pieces);
    }
    return { pieces, digest: undefined };
  }

  #cut(from: number, length: number, read: ReadAt, into: Piece[]): void {
    let at = from;
    const stream = this.#chunker.stream((buffer) => {
      const got = read(buffer.subarray(0, Math.min(buffer.length, from + length - at)), at);
      at += got;
      return got;
    });
    for (const chunk of stream) {
      this.#guard();
      const tag = gmac(this.#tagKey, chunk);
      const piece: Piece = { length: chunk.length, chunk: '' as ChunkId, from: 0, tag };
      this.#storeLater(chunk, [piece]);
      this.fresh.add(piece);
      into.push(piece);
    }
  }

  /** True when so much was written in place that the file is better cut anew. */
  isFragmented(content: FileContent | undefined, size: number): boolean {
    return content !== undefined && content.pieces.length > tooManyPieces(size);
  }
}

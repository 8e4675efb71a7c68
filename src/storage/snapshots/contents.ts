import { createSecretKey, hash, type KeyObject } from 'node:crypto';
import type { ChunkId } from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import type { ChunkFiles, StoredChunk } from '#ports/chunks.ts';
import { free } from '../chunks/free.ts';
import { gmac } from '../chunks/gmac.ts';
import { type ReadAt, readerOf } from './read-at.ts';
import { dataAfter, type FileStat, textOf, NONE } from './system-calls.ts';
import { type FileContent, CONTENT_DIGEST_BYTES, type OpenPack, type Piece } from './tree-node.ts';

// Stores file contents as pieces of chunks. Files up to PACKED_BYTES share a chunk (a pack); larger ones are cut by content.

/** Each chunk is valid until the next is requested. */
export interface ContentChunker {
  stream(read: (into: Uint8Array) => number): Generator<Uint8Array, void, undefined>;
}

export const PACKED_BYTES = 64 * 1024;
/** Beyond this size, a file's digest decides whether the pack ends, so a changed file moves only the nearby boundaries. */
const PACK_MAY_END_BYTES = 256 * 1024;
/** The largest piece that can be compared. */
const COMPARE_BYTES = LIMITS.chunkBytes;
/** Writes in place split pieces, which are never joined again. Above this count, the whole file is chunked again. */
const tooManyPieces = (size: number): number => 16 + size / (32 * 1024);

/** A range of a file: unchanged, a hole, or new data to store. */
export type Stretch =
  | { readonly is: 'same'; readonly piece: Piece }
  | { readonly is: 'hole'; readonly length: number }
  | { readonly is: 'fresh'; readonly at: number; readonly length: number };

/** The previous pieces of a large file that may still be valid, with their offsets. */
export function* comparable(before: FileContent | undefined, size: number): Generator<[piece: Piece, at: number]> {
  const known = before?.digest === undefined ? (before?.pieces ?? []) : [];
  let at = 0;
  for (const [i, piece] of known.entries()) {
    const end = at + piece.length;
    // The last chunk was cut by the end of the file, not by content, so it is cut again if the file grew.
    if (end > size || (i === known.length - 1 && end !== size && piece.chunk !== null)) return;
    yield [piece, at];
    at = end;
  }
}

export const digestOf = (bytes: Uint8Array): Uint8Array =>
  hash('sha256', bytes, 'buffer').subarray(0, CONTENT_DIGEST_BYTES);

export class Contents {
  readonly #chunks: ChunkFiles;
  readonly #chunker: ContentChunker;
  readonly #tagKey: KeyObject;
  readonly #guard: () => void;
  readonly #buffer = Buffer.allocUnsafeSlow(COMPARE_BYTES);
  readonly #pack = Buffer.allocUnsafeSlow(LIMITS.chunkBytes);
  #packed = 0;
  #openPack: OpenPack = { chunk: '' as ChunkId };
  /** Pieces created by this capture. They mark recent writes, where more writes are likely. */
  readonly fresh = new Set<Piece>();
  newBytes = 0;
  newChunks = 0;

  /** `guard` is called between steps and throws to cancel the work. */
  constructor(chunks: ChunkFiles, chunker: ContentChunker, tagKey: Uint8Array, guard: () => void) {
    this.#chunks = chunks;
    this.#chunker = chunker;
    this.#tagKey = createSecretKey(tagKey);
    this.#guard = guard;
  }

  store(bytes: Uint8Array, kept?: ChunkId | null): ChunkId {
    const stored = this.#chunks.store(bytes, kept);
    this.#count(stored);
    return stored.id;
  }

  /** Sets `into.chunk`, at the latest in `settle`. */
  #storeLater(bytes: Uint8Array, into: OpenPack): void {
    this.#chunks.storeLater(bytes, (stored) => {
      this.#count(stored);
      into.chunk = stored.id;
    });
  }

  #count({ isNew, storedBytes }: StoredChunk): void {
    if (!isNew) return;
    this.newBytes += storedBytes;
    this.newChunks++;
  }

  /** Adds a small file's whole content to the current pack, or returns `before` if it is unchanged. */
  pack(bytes: Uint8Array, before: FileContent | undefined): FileContent {
    const digest = digestOf(bytes);
    const text = textOf(digest);
    if (before?.digest === text) return before;
    if (bytes.length === 0) return { pieces: NONE, digest: text };
    if (this.#packed + bytes.length > this.#pack.length) this.#endPack();
    this.#pack.set(bytes, this.#packed);
    const pack = this.#openPack;
    const piece = { length: bytes.length, chunk: pack.chunk, from: this.#packed, tag: undefined };
    this.#packed += bytes.length;
    if (this.#packed >= PACK_MAY_END_BYTES && (digest[0] as number) < 8) this.#endPack();
    return { pieces: [piece], digest: text, pack };
  }

  #endPack(): void {
    if (this.#packed === 0) return;
    this.#storeLater(this.#pack.subarray(0, this.#packed), this.#openPack);
    this.#packed = 0;
    this.#openPack = { chunk: '' as ChunkId };
  }

  /** Finishes storing. Until then, some pieces have no chunk id. */
  settle(): void {
    this.#endPack();
    this.#chunks.settle();
  }

  /** Finds the changed and unchanged ranges of an open file, and stores nothing. By default it reads every previous piece. */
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

  /** For restored pieces, which have no tag yet. */
  #isInChunk(bytes: Uint8Array, { chunk, from, length }: Piece): boolean {
    try {
      const plain = this.#chunks.load(chunk as ChunkId);
      const isSame = Buffer.compare(plain.subarray(from, from + length), bytes) === 0;
      free(plain);
      return isSame;
    } catch {
      // If the chunk should be here, it is missing or damaged, and the data is stored again.
      return from === 0 && this.#chunks.isSentAs?.(chunk as ChunkId, bytes) === true;
    }
  }

  /** Splits a range into data and holes. */
  #layout(fd: number, from: number, to: number, sparse: boolean): Stretch[] {
    if (!sparse) return [{ is: 'fresh', at: from, length: to - from }];
    const found: Stretch[] = [];
    for (let at = from; at < to;) {
      const data = dataAfter(fd, at) ?? { start: to, end: to };
      const start = Math.min(data.start, to);
      const end = Math.min(data.end, to);
      if (start > at) found.push({ is: 'hole', length: start - at });
      if (end > start) found.push({ is: 'fresh', at: start, length: end - start });
      at = Math.max(end, start);
    }
    return found;
  }

  /** Stores the fresh stretches, which it gets from `read` at their `at` offsets, and returns the file's whole content. */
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
      this.#storeLater(chunk, piece);
      this.fresh.add(piece);
      into.push(piece);
    }
  }

  isFragmented(content: FileContent | undefined, size: number): boolean {
    return content !== undefined && content.pieces.length > tooManyPieces(size);
  }
}

import type { ChunkId } from '#model/backups.ts';
import { setNewest } from '#model/set-newest.ts';
import { broken } from '../snapshots/snapshot-format.ts';
import type { Inode, Inodes, PlacedPiece } from './inodes.ts';
import type { SnapshotReader } from './snapshot-reader.ts';

/** Decrypted chunks have 256 KiB on average, and at most 1 MiB. */
const CHUNKS_CACHED = 64;
/** A file that is read in sequence is fetched in steps of this size, one step ahead. */
const STEP_BYTES = 1024 * 1024;
const MAX_PIECES_AHEAD = 16;
/** With more files in use, the chunks that are fetched ahead would push each other out of the cache. */
const MAX_FILES_AHEAD = 4;
/** A file is in use if one of this many latest reads was for it, and did not reach its end. */
const READS_REMEMBERED = 64;

/** Reads any range of a snapshot's files. */
export class FileRanges {
  readonly #reader: SnapshotReader;
  readonly #inodes: Inodes;
  /** Least recently used first. A chunk whose batch has failed resolves with undefined. */
  readonly #chunks = new Map<ChunkId, Promise<Uint8Array | undefined>>();
  /** By the inode of each file in use, its last read. */
  readonly #lastReads = new Map<number, { readonly end: number; readonly count: number }>();
  #readCount = 0;

  constructor(reader: SnapshotReader, inodes: Inodes) {
    this.#reader = reader;
    this.#inodes = inodes;
  }

  /** The result is shorter only at the end of the file. The caller must not change its bytes. */
  async read(file: Inode, start: number, length: number): Promise<Uint8Array[]> {
    const end = start + length;
    const isSequential = this.#lastReads.get(file.number)?.end === start;
    this.#noteRead(file, end);
    const readsAhead = isSequential && this.#lastReads.size <= MAX_FILES_AHEAD;
    const fetchEnd = readsAhead ? (Math.ceil(end / STEP_BYTES) + 1) * STEP_BYTES : end;
    const pieces: PlacedPiece[] = [];
    for await (const piece of this.#inodes.pieces(file, start)) {
      pieces.push(piece);
      if (piece.offset + piece.length >= (pieces.length < MAX_PIECES_AHEAD ? fetchEnd : end)) break;
    }
    this.#prefetch(pieces.flatMap(({ chunk }) => chunk ?? []));
    const slices: Uint8Array[] = [];
    for (const piece of pieces.filter(({ offset }) => offset < end)) {
      const [from, to] = [Math.max(0, start - piece.offset), Math.min(piece.length, end - piece.offset)];
      const bytes = piece.chunk === undefined ? undefined : await this.#load(piece.chunk);
      if (bytes !== undefined && piece.from + piece.length > bytes.length)
        throw broken(file.entry.leaf.id, 'a piece that goes beyond the end of its chunk');
      slices.push(bytes?.subarray(piece.from + from, piece.from + to) ?? new Uint8Array(to - from));
    }
    return slices;
  }

  #noteRead({ number, entry }: Inode, end: number): void {
    this.#lastReads.set(number, { end, count: ++this.#readCount });
    if (end >= entry.size) this.#lastReads.delete(number);
    for (const [inode, { count }] of this.#lastReads)
      if (count <= this.#readCount - READS_REMEMBERED) this.#lastReads.delete(inode);
  }

  #prefetch(ids: readonly ChunkId[]): void {
    const missing = [...new Set(ids)].filter((id) => !this.#chunks.has(id));
    while (missing.length > 0) {
      const batch = missing.splice(0, this.#reader.perFetch);
      const fetched = this.#reader.fetch(batch);
      for (const id of batch) {
        const plain = fetched.then((stored) => this.#reader.open(stored.get(id) as Uint8Array)).catch(() => undefined);
        this.#remember(id, plain);
      }
    }
  }

  /** After a failed batch it asks for the chunk alone, so that a lost chunk fails only the reads that need it. */
  async #load(id: ChunkId): Promise<Uint8Array> {
    const plain =
      (await this.#chunks.get(id)) ?? this.#reader.open((await this.#reader.fetch([id])).get(id) as Uint8Array);
    this.#remember(id, Promise.resolve(plain));
    return plain;
  }

  #remember(id: ChunkId, plain: Promise<Uint8Array | undefined>): void {
    setNewest(this.#chunks, id, plain, CHUNKS_CACHED);
  }
}

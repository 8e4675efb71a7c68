import { type CopyHeader, EMPTY_HEADER } from '#features/data/replication/core/copy.ts';
import { type Digest, isCovered, type Write } from '#features/data/replication/core/messages.ts';
import type { Rng } from '#model/random.ts';

// A block holds one number: 0 for zeros, a positive one that names a write, or the complement of that once it is corrupted.

export const BLOCK_BYTES = 4;
export const PIECE_BLOCKS = 2;
export const EXTENT_BLOCKS = 4;
export const BLOCKS = 48;
export const GEOMETRY = {
  pieceBytes: PIECE_BLOCKS * BLOCK_BYTES,
  extentBytes: EXTENT_BLOCKS * BLOCK_BYTES,
  deviceBytes: BLOCKS * BLOCK_BYTES,
};

export const uncorrupted = (value: number): number => (value < 0 ? ~value : value);
export const encode = (values: readonly number[]): Uint8Array => new Uint8Array(Int32Array.from(values).buffer);
export const decode = (data: Uint8Array): number[] => [...new Int32Array(data.buffer)];
export const blocksOfPiece = (piece: number): number[] =>
  Array.from({ length: PIECE_BLOCKS }, (_, i) => piece * PIECE_BLOCKS + i);

export function blocksOf(write: Write): (readonly [block: number, value: number, checksum: number])[] {
  const { offset, length, data } = write;
  const values = data === undefined ? new Array<number>(length / BLOCK_BYTES).fill(0) : decode(data);
  const checksums = write.checksums === undefined ? values : decode(write.checksums);
  return values.map((value, i) => [offset / BLOCK_BYTES + i, value, checksums[i] ?? value]);
}

/** A file of cells that reach the disk one by one, in any order, until they are synced. */
class CachedFile<T> {
  durable: T[];
  cached: T[];
  unsynced: { readonly index: number; readonly value: T; readonly order: number }[] = [];
  writes = 0;

  constructor(cells: readonly T[]) {
    this.durable = [...cells];
    this.cached = [...cells];
  }
  read(index: number): T {
    return this.cached[index] as T;
  }
  write(index: number, value: T): void {
    this.cached[index] = value;
    this.unsynced.push({ index, value, order: this.writes++ });
  }
  /** `writes`: their count when the sync began. */
  sync(writes = this.writes): void {
    for (const { index, value, order } of this.unsynced) if (order < writes) this.durable[index] = value;
    this.unsynced = this.unsynced.filter(({ order }) => order >= writes);
  }
  cutPower(rng: Rng): void {
    const share = rng.int(0, 2) / 2;
    for (const { index, value } of this.unsynced.splice(0)) if (rng.next() < share) this.durable[index] = value;
    this.cached = [...this.durable];
  }
}

export class Disk {
  readonly image: CachedFile<number>;
  readonly marks: CachedFile<number>;
  readonly header: CachedFile<CopyHeader>;
  /** A block's checksum is the value that was written. Undefined: unknown. */
  readonly checksums: (number | undefined)[];
  /** It was wiped or rolled back, and has not been complete since. */
  isReplaced = false;
  /** It ignored flushes and then lost power, so it is not judged until it has recovered. */
  hasLostWrites = false;
  /** The copy was closed cleanly. */
  isClosed = false;

  /** An empty disk, or a snapshot of what is durable on `from`. */
  constructor(from?: Disk) {
    this.image = new CachedFile(from?.image.durable ?? new Array(BLOCKS).fill(0));
    this.marks = new CachedFile(from?.marks.durable ?? new Array(BLOCKS / EXTENT_BLOCKS).fill(0));
    this.header = new CachedFile(from?.header.durable ?? [EMPTY_HEADER]);
    this.checksums = [...(from?.checksums ?? this.image.durable)];
  }

  write(block: number, value: number, checksum: number): void {
    this.image.write(block, value);
    this.checksums[block] = checksum;
  }
  isDamaged(block: number): boolean {
    return (this.checksums[block] ?? this.image.read(block)) !== this.image.read(block);
  }
  piece(piece: number): number[] {
    return blocksOfPiece(piece).map((block) => this.image.read(block));
  }
  digest(piece: number): Digest {
    const blocks = blocksOfPiece(piece);
    for (const block of blocks) this.checksums[block] ??= this.image.read(block);
    const values = this.piece(piece);
    return { hash: values.some(Boolean) ? values.join() : '', isDamaged: blocks.some((one) => this.isDamaged(one)) };
  }

  /** A killed server may have left marks or a header in the page cache, which the core would take for durable. */
  load(): { header: CopyHeader; marks: Map<number, number> } {
    this.marks.sync();
    this.header.sync();
    const header = this.header.read(0);
    const marks = new Map([...this.marks.cached.entries()].filter(([, period]) => period > 0));
    for (const [extent, period] of marks)
      if (period >= header.checkpoint && !isCovered(header.bookmark, [extent, period]))
        this.checksums.fill(undefined, extent * EXTENT_BLOCKS, (extent + 1) * EXTENT_BLOCKS);
    return { header, marks };
  }
  /** After a power cut: takes the header from an earlier state, and some of the given blocks and of the marks that `other` has too. */
  loseWritesSince(earlier: Disk, blocks: readonly number[], other: Disk, rng: Rng): void {
    const share = rng.pick([0.5, 1]) ?? 1;
    for (const block of blocks)
      if (rng.next() < share) this.write(block, earlier.image.read(block), earlier.image.read(block));
    for (const [extent, period] of earlier.marks.cached.entries())
      if (rng.next() < share && other.marks.durable[extent] === this.marks.read(extent))
        this.marks.write(extent, period);
    this.header.write(0, earlier.header.read(0));
    for (const file of [this.image, this.marks, this.header]) file.sync();
    this.hasLostWrites = true;
  }
  cutPower(rng: Rng): void {
    for (const file of [this.image, this.marks, this.header]) file.cutPower(rng);
  }
}

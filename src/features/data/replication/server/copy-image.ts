import { hash, randomUUID } from 'node:crypto';
import { fstatSync, ftruncateSync, read } from 'node:fs';
import { promisify } from 'node:util';
import { dataAfter, punchHole } from '#storage/snapshots/system-calls.ts';
import { BLOCK_BYTES, type Digest, GEOMETRY, type Range, type Write } from '../core/messages.ts';
import { CHECKSUM_BYTES, type ChecksumTables, checksumOf, checksumsOf, readAll, writeAll } from './checksum-tables.ts';
import { UNKNOWN } from './copy-layout.ts';
import { readCached } from './libc.ts';
import { SKIPS_CHECKS } from './planted-defects.ts';

// The blocks of one copy, each checked against its checksum whenever it is read. Ranges are whole blocks. Every method throws
// DamagedCopy if the checksums themselves are damaged.

const { pieceBytes, extentBytes } = GEOMETRY;
export const PIECE_BLOCKS = pieceBytes / BLOCK_BYTES;
const EXTENT_PIECES = extentBytes / pieceBytes;
/** Limit on the good blocks that are kept in memory because the disk does not return them. */
const MAX_CACHED_BLOCKS = 4096;

const ZEROS = Buffer.alloc(pieceBytes);
const scratch = Buffer.allocUnsafeSlow(pieceBytes);
const readAsync = promisify(read);
const blockOf = <T extends Uint8Array>(data: T, index: number): T =>
  data.subarray(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES) as T;

export const piecesOf = (extents: Iterable<number>): number[] =>
  [...extents].flatMap((extent) => Array.from({ length: EXTENT_PIECES }, (_, i) => extent * EXTENT_PIECES + i));

interface Reading {
  readonly data: Buffer;
  /** Blocks that fail their checksums, and those among them that could not be read, which are zeros in `data`. */
  readonly damaged: readonly number[];
  readonly unreadable: readonly number[];
}

const HOLE: Reading = { data: ZEROS, damaged: [], unreadable: [] };

export class CopyImage {
  readonly #fd: number;
  readonly #tables: ChecksumTables;
  readonly #onRead: (bytes: number) => void;
  /**
   * The extents in which a crash may have parted blocks from their checksums, each with the pieces that have been cleared since.
   * A mismatch there is an unflushed write, a lost checksum or damage, and only another copy can tell.
   */
  readonly #uncertain: Map<number, Set<number>>;
  readonly #cached = new Map<number, Buffer>();

  constructor(fd: number, tables: ChecksumTables, uncertain: readonly number[], onRead: (bytes: number) => void) {
    this.#fd = fd;
    this.#tables = tables;
    this.#onRead = onRead;
    this.#uncertain = new Map(uncertain.map((extent) => [extent, new Set()]));
  }

  /** Whether the disk has failed to return a block after its repair. */
  get isFailing(): boolean {
    return this.#cached.size > 0;
  }

  write({ offset, length, data, checksums, isPiece }: Write): void {
    const [first, blocks] = [offset / BLOCK_BYTES, length / BLOCK_BYTES];
    // Reads both ends' tables while they can still be rebuilt from the blocks.
    for (const block of [first, first + blocks - 1]) this.#tables.get(block);
    if (data === undefined) punchHole(this.#fd, offset, length);
    else if (isPiece && this.#isHole(offset / pieceBytes)) this.#fillHole(data, offset);
    else writeAll(this.#fd, data, offset);
    this.#tables.set(first, blocks, checksums ?? (data && checksumsOf(data)));
    if (isPiece) this.#clear(offset / pieceBytes);
  }

  /** Leaves out the blocks of zeros at both ends, so that a copy is as sparse as its primary. The file still reaches the piece's end. */
  #fillHole(data: Uint8Array, offset: number): void {
    const isZero = (block: number): boolean => blockOf(ZEROS, 0).equals(blockOf(data, block));
    let first = 0;
    let end = PIECE_BLOCKS;
    while (first < end && isZero(first)) first++;
    while (end > first && isZero(end - 1)) end--;
    writeAll(this.#fd, data.subarray(first * BLOCK_BYTES, end * BLOCK_BYTES), offset + first * BLOCK_BYTES);
    if (end < PIECE_BLOCKS && fstatSync(this.#fd).size < offset + pieceBytes)
      ftruncateSync(this.#fd, offset + pieceBytes);
  }

  /** Resolves with the blocks that are damaged. Their bytes in `into` must not be used. */
  async read(into: Buffer, offset: number): Promise<readonly number[]> {
    const first = offset / BLOCK_BYTES;
    if (into.length === pieceBytes && offset % pieceBytes === 0 && this.#isHole(offset / pieceBytes)) {
      into.fill(0);
      return [];
    }
    try {
      let done = readCached(this.#fd, into, offset);
      for (let last = 1; last > 0 && done < into.length; done += last)
        last = (await readAsync(this.#fd, into, done, into.length - done, offset + done)).bytesRead;
      this.#onRead(done);
      if (this.#mismatches(into.fill(0, done), first).length === 0) return [];
    } catch {
      // The second attempt finds out which blocks fail.
    }
    // A write may have come between the read and the check. None can during this attempt.
    return this.#readNow(into, first).damaged;
  }

  /** Most of the extents that a large, new file system has written are holes. */
  #isHole(piece: number): boolean {
    for (let i = 0; i < PIECE_BLOCKS; i++) if (this.#tables.get(piece * PIECE_BLOCKS + i) !== 0) return false;
    return (dataAfter(this.#fd, piece * pieceBytes)?.start ?? Number.POSITIVE_INFINITY) >= (piece + 1) * pieceBytes;
  }

  #mismatches(data: Buffer, first: number): number[] {
    const found: number[] = [];
    const isHole = ZEROS.equals(data);
    for (let i = 0; !SKIPS_CHECKS && i * BLOCK_BYTES < data.length; i++)
      if (this.#tables.get(first + i) !== (isHole ? 0 : checksumOf(data, i))) found.push(first + i);
    return found;
  }

  /** Also fills in the checksums that are unknown. */
  #readNow(data: Buffer, first: number): Reading {
    const unreadable: number[] = [];
    try {
      readAll(this.#fd, data, first * BLOCK_BYTES);
    } catch {
      for (let i = 0; i * BLOCK_BYTES < data.length; i++)
        if (!this.#tryBlock(blockOf(data, i), first + i)) unreadable.push(first + i);
    }
    this.#onRead(data.length);
    const damaged = [...new Set([...unreadable, ...this.#mismatches(data, first)])].filter((block) => {
      const [cached, expected] = [this.#cached.get(block), this.#tables.get(block)];
      if (cached !== undefined && checksumOf(cached) === expected) blockOf(data, block - first).set(cached);
      else if (expected === UNKNOWN && !unreadable.includes(block)) this.#accept(data, first, [block]);
      else return true;
      return false;
    });
    return { data, damaged, unreadable: unreadable.filter((block) => damaged.includes(block)) };
  }

  #tryBlock(into: Buffer, block: number): boolean {
    try {
      readAll(this.#fd, into, block * BLOCK_BYTES);
      return true;
    } catch {
      into.fill(0);
      return false;
    }
  }

  #accept(data: Uint8Array, first: number, blocks: readonly number[]): void {
    for (const block of blocks) this.#tables.set(block, 1, checksumsOf(blockOf(data, block - first)));
  }

  /** The data is valid until the next call on any copy. */
  readPiece(piece: number): Reading {
    const reading = this.#isHole(piece) ? HOLE : this.#readNow(scratch, piece * PIECE_BLOCKS);
    if (reading.damaged.length === 0) this.#clear(piece);
    return reading;
  }

  digest(piece: number): Digest {
    const { data, damaged, unreadable } = this.readPiece(piece);
    if (unreadable.length > 0) return { hash: `unreadable ${randomUUID()}`, isDamaged: true };
    return {
      hash: data === ZEROS || ZEROS.equals(data) ? '' : hash('sha256', data, 'base64'),
      isDamaged: damaged.length > 0,
    };
  }

  /** A piece as a write to another copy, with the stored checksums. Valid until the next call on any copy. */
  pieceAsWrite(piece: number): Write {
    const { data, damaged } = this.readPiece(piece);
    const range = { offset: piece * pieceBytes, length: pieceBytes };
    if (damaged.length === 0 && ZEROS.equals(data)) return { ...range, data: undefined };
    const checksums = Buffer.allocUnsafe(PIECE_BLOCKS * CHECKSUM_BYTES);
    for (let i = 0; i < PIECE_BLOCKS; i++)
      checksums.writeUInt32LE(this.#tables.get(piece * PIECE_BLOCKS + i), i * CHECKSUM_BYTES);
    return { ...range, data, checksums, isPiece: true };
  }

  /** Replaces each damaged block of a piece by the one in `other`, if that is what was written here. Says whether it replaced any. */
  repair(piece: number, other: Uint8Array = ZEROS): boolean {
    const first = piece * PIECE_BLOCKS;
    const supplied = this.readPiece(piece).damaged.filter(
      (block) => checksumOf(other, block - first) === this.#tables.get(block),
    );
    for (const block of supplied) {
      const good = blockOf(other, block - first);
      try {
        writeAll(this.#fd, good, block * BLOCK_BYTES);
        if (readAll(this.#fd, blockOf(scratch, 0), block * BLOCK_BYTES).equals(good)) continue;
      } catch {
        // The block is served from memory until the task has left this disk.
      }
      const [oldest] = this.#cached.keys();
      if (oldest !== undefined && this.#cached.size >= MAX_CACHED_BLOCKS) this.#cached.delete(oldest);
      this.#cached.set(block, Buffer.from(good));
    }
    return supplied.length > 0;
  }

  get isCertain(): boolean {
    return this.#uncertain.size === 0;
  }

  isUncertain(piece: number): boolean {
    return this.#uncertain.get(Math.floor(piece / EXTENT_PIECES))?.has(piece) === false;
  }

  uncertainPieces(): number[] {
    return piecesOf(this.#uncertain.keys()).filter((piece) => this.isUncertain(piece));
  }

  #clear(piece: number): void {
    const extent = Math.floor(piece / EXTENT_PIECES);
    if (this.#uncertain.get(extent)?.add(piece).size === EXTENT_PIECES) this.#uncertain.delete(extent);
  }

  /**
   * Ends the uncertainty of a piece. Its mismatched blocks are replaced by those of `verified`, the piece on a member where it matches
   * its checksums. Without that, they are accepted as they are. Returns their number.
   */
  resolve(piece: number, verified?: Uint8Array): number {
    if (!this.isUncertain(piece)) return 0;
    const first = piece * PIECE_BLOCKS;
    const { data, damaged, unreadable } = this.readPiece(piece);
    if (verified !== undefined)
      for (const block of damaged) writeAll(this.#fd, blockOf(verified, block - first), block * BLOCK_BYTES);
    const accepted = damaged.filter((block) => verified !== undefined || !unreadable.includes(block));
    this.#accept(verified ?? data, first, accepted);
    this.#clear(piece);
    return accepted.length;
  }

  /** The machine has not crashed, so a mismatch is damage, except in the write that a killed server had begun. */
  resolveInterrupted({ offset, length }: Range): void {
    const isInterrupted = (from: number, bytes: number): boolean => from < offset + length && offset < from + bytes;
    for (const piece of this.uncertainPieces().filter((one) => isInterrupted(one * pieceBytes, pieceBytes))) {
      const { data, damaged, unreadable } = this.readPiece(piece);
      const torn = damaged.filter((one) => isInterrupted(one * BLOCK_BYTES, BLOCK_BYTES) && !unreadable.includes(one));
      this.#accept(data, piece * PIECE_BLOCKS, torn);
    }
    this.#uncertain.clear();
  }
}

import { readSync, writeSync } from 'node:fs';
import { crc32 } from 'node:zlib';
import { punchHole } from '#storage/snapshots/system-calls.ts';
import { BLOCK_BYTES, GEOMETRY } from '../core/messages.ts';
import { DamagedCopy, UNKNOWN } from './copy-layout.ts';

// The file `checksums` of a copy: one table for each extent. A table is checked whenever it is read from the file, so that a block which
// fails its checksum is known to be the damaged one of the two.

export const CHECKSUM_BYTES = 4;
const EXTENT_BLOCKS = GEOMETRY.extentBytes / BLOCK_BYTES;
export const TABLE_BYTES = EXTENT_BLOCKS * CHECKSUM_BYTES;
/** 4 MiB, for 4 GiB of data. */
const CACHED_TABLES = 256;
/** Each rebuild reads an extent on the event loop. A copy that needs more is replaced instead. */
const MAX_REBUILDS = 8;

const EMPTY_TABLE = Buffer.alloc(TABLE_BYTES);
const CRC_OF_EMPTY_TABLE = crc32(EMPTY_TABLE);
const CRC_OF_ZEROS = crc32(EMPTY_TABLE.subarray(0, BLOCK_BYTES));
const UNKNOWN_BYTES = Buffer.alloc(CHECKSUM_BYTES, 0xff);

/** Of the `index`th block of `data`. 0 for a block of zeros, so that holes need no entry. */
export const checksumOf = (data: Uint8Array, index = 0): number =>
  (crc32(data.subarray(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES)) ^ CRC_OF_ZEROS) >>> 0;

export function checksumsOf(data: Uint8Array): Buffer {
  const checksums = Buffer.allocUnsafe((data.length / BLOCK_BYTES) * CHECKSUM_BYTES);
  for (let i = 0; i * BLOCK_BYTES < data.length; i++) checksums.writeUInt32LE(checksumOf(data, i), i * CHECKSUM_BYTES);
  return checksums;
}

export function writeAll(fd: number, data: Uint8Array, position: number): void {
  for (let done = 0; done < data.length;) done += writeSync(fd, data, done, data.length - done, position + done);
}

/** What lies beyond the end of a file reads as zeros. */
export function readAll(fd: number, into: Buffer, position: number): Buffer {
  let done = 0;
  for (let last = 1; last > 0 && done < into.length; done += last)
    last = readSync(fd, into, done, into.length - done, position + done);
  return into.fill(0, done);
}

/** Unknown entries are filled in without a mark, so a table that has any gets no checksum. */
const crcOfTable = (table: Buffer): number => (table.includes(UNKNOWN_BYTES) ? UNKNOWN : crc32(table));

export class ChecksumTables {
  readonly #fd: number;
  readonly #imageFd: number;
  /** Of the tables that are not cached. An extent without an entry has never been written. */
  readonly #crcs: Map<number, number>;
  /** In the order in which they were read. Every change is also written to the file at once. */
  readonly #cached = new Map<number, Buffer>();
  #rebuilds = 0;

  constructor(fd: number, imageFd: number, crcs: Map<number, number>) {
    this.#fd = fd;
    this.#imageFd = imageFd;
    this.#crcs = crcs;
  }

  /** Throws DamagedCopy, like every method that may have to read a table. */
  get(block: number): number {
    return this.#table(Math.floor(block / EXTENT_BLOCKS)).readUInt32LE((block % EXTENT_BLOCKS) * CHECKSUM_BYTES);
  }

  /** Replaces the entries of `blocks` blocks. Without `checksums`, they become those of zeros. */
  set(first: number, blocks: number, checksums?: Uint8Array): void {
    for (let done = 0; done < blocks;) {
      const start = (first + done) % EXTENT_BLOCKS;
      const count = Math.min(blocks - done, EXTENT_BLOCKS - start);
      const part = (checksums?.subarray(done * CHECKSUM_BYTES) ?? EMPTY_TABLE).subarray(0, count * CHECKSUM_BYTES);
      this.#table(Math.floor((first + done) / EXTENT_BLOCKS)).set(part, start * CHECKSUM_BYTES);
      done += count;
    }
    if (checksums === undefined) punchHole(this.#fd, first * CHECKSUM_BYTES, blocks * CHECKSUM_BYTES);
    else writeAll(this.#fd, checksums, first * CHECKSUM_BYTES);
  }

  crcOf(extent: number): number {
    const table = this.#cached.get(extent);
    return table === undefined ? (this.#crcs.get(extent) ?? CRC_OF_EMPTY_TABLE) : crcOfTable(table);
  }

  /** Checks the table that is in the file. */
  verify(extent: number): void {
    const isCached = this.#cached.has(extent);
    const table = this.#load(extent, this.crcOf(extent));
    if (!isCached) this.#crcs.set(extent, crcOfTable(table));
  }

  /** Frees the cached tables. No write may have failed, because the file must have every change. */
  evictAll(): void {
    for (const extent of this.#cached.keys()) this.#evict(extent);
  }

  #evict(extent: number): void {
    this.#crcs.set(extent, this.crcOf(extent));
    this.#cached.delete(extent);
  }

  #table(extent: number): Buffer {
    const cached = this.#cached.get(extent);
    if (cached !== undefined) return cached;
    const table = this.#load(extent, this.crcOf(extent));
    const [oldest] = this.#cached.keys();
    if (oldest !== undefined && this.#cached.size >= CACHED_TABLES) this.#evict(oldest);
    this.#cached.set(extent, table);
    return table;
  }

  #load(extent: number, crc: number): Buffer {
    const table = Buffer.allocUnsafeSlow(TABLE_BYTES);
    try {
      readAll(this.#fd, table, extent * TABLE_BYTES);
      if (crc === UNKNOWN || crc32(table) === crc) return table;
    } catch (error) {
      if (crc === UNKNOWN) throw error;
    }
    const { extentBytes } = GEOMETRY;
    const rebuilt =
      this.#rebuilds++ < MAX_REBUILDS &&
      checksumsOf(readAll(this.#imageFd, Buffer.allocUnsafeSlow(extentBytes), extent * extentBytes));
    if (!rebuilt || crc32(rebuilt) !== crc) throw new DamagedCopy('its file of checksums is damaged');
    writeAll(this.#fd, rebuilt, extent * TABLE_BYTES);
    return rebuilt;
  }
}

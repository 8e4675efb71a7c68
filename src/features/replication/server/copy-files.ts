import { hash, randomUUID } from 'node:crypto';
import {
  closeSync,
  fdatasync,
  fdatasyncSync,
  fstatSync,
  openSync,
  read,
  readFileSync,
  readSync,
  statfsSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { crc32 } from 'node:zlib';
import { dataAfter, dropCache, punchHole, SystemError } from '../../../storage/snapshots/system-calls.ts';
import type { CopyHeader } from '../core/copy.ts';
import { type Digest, type ExtentStamp, GEOMETRY, type Period, type Write } from '../core/messages.ts';
import { COPY_FILES, decodeHeader, encodeHeader, HEADER_SLOT_BYTES } from './copy-layout.ts';

// Reads and writes one copy. Writes go to the page cache and are synchronous; only waiting for the disk is not.

export const BLOCK_BYTES = 4096;
const { pieceBytes, extentBytes } = GEOMETRY;
const CHECKSUM_BYTES = 4;
const STAMP_BYTES = 8;
const UNKNOWN = 0xffff_ffff;
/** The file system above caches the same data, so this cache is dropped after so much traffic. */
const CACHE_BYTES = 32 * 1024 ** 2;
/** The image does not grow into this much free space, or this share of a small disk: the peer's own records need it. */
const RESERVE_BYTES = 256 * 1024 ** 2;
const RESERVE_SHARE = 0.05;
const SPACE_CHECK_BYTES = 4 * 1024 ** 2;

/** A sync of at most this much is done on the event loop while syncs take less than this, because a thread would add as much again. */
const QUICK_SYNC = { bytes: 256 * 1024, ms: 1 };

const ZEROS = Buffer.alloc(pieceBytes);
const CRC_OF_ZEROS = crc32(ZEROS.subarray(0, BLOCK_BYTES));
/** 0 for a block of zeros, so that holes need no entry. */
const checksumOf = (block: Uint8Array): number => (crc32(block) ^ CRC_OF_ZEROS) >>> 0;
const scratch = Buffer.allocUnsafeSlow(pieceBytes);

const sync = promisify(fdatasync);
const readAsync = promisify(read);

function writeAll(fd: number, data: Uint8Array, position: number): void {
  for (let done = 0; done < data.length; ) done += writeSync(fd, data, done, data.length - done, position + done);
}

/** What lies beyond the end of a file reads as zeros. */
function readAll(fd: number, into: Buffer, position: number): Buffer {
  let done = 0;
  for (let last = 1; last > 0 && done < into.length; done += last)
    last = readSync(fd, into, done, into.length - done, position + done);
  return into.fill(0, done);
}

export const hashOf = (piece: Uint8Array): string => (ZEROS.equals(piece) ? '' : hash('sha256', piece, 'base64'));

export class CopyFiles {
  readonly header: CopyHeader;
  readonly stamps = new Map<number, Period>();
  readonly #dir: string;
  readonly #fd: Record<(typeof COPY_FILES)[number], number>;
  #headerSlot: number;
  #cachedBytes = 0;
  #unsyncedBytes = 0;
  /** A moving average over small syncs. */
  #syncMs = QUICK_SYNC.ms;
  #uncheckedBytes = SPACE_CHECK_BYTES;

  private constructor(dir: string) {
    this.#dir = dir;
    const [image = -1, stamps = -1, checksums = -1, header = -1] = COPY_FILES.map((name) =>
      openSync(join(dir, name), 'r+'),
    );
    this.#fd = { image, stamps, checksums, header };
    ({ header: this.header, slot: this.#headerSlot } = decodeHeader(readFileSync(header)));
  }

  /** Nobody else may have the copy open. */
  static async open(dir: string): Promise<CopyFiles> {
    const files = new CopyFiles(dir);
    try {
      await files.#load();
    } catch (error) {
      files.close();
      throw error;
    }
    return files;
  }

  async #load(): Promise<void> {
    // A process that was killed may have left unflushed writes, and a failed sync leaves pages that are not on the disk.
    for (const fd of Object.values(this.#fd)) {
      await sync(fd);
      dropCache(fd);
    }
    const table = readFileSync(this.#fd.stamps);
    const unknown = Buffer.alloc((extentBytes / BLOCK_BYTES) * CHECKSUM_BYTES, 0xff);
    for (let extent = 0; (extent + 1) * STAMP_BYTES <= table.length; extent++) {
      const stored = table.readDoubleLE(extent * STAMP_BYTES);
      // A damaged stamp makes its extent count as changed for good.
      const period = Number.isSafeInteger(stored) && stored >= 0 ? stored : Number.MAX_SAFE_INTEGER;
      if (period === 0) continue;
      this.stamps.set(extent, period);
      // Checksums are durable only up to the checkpoint.
      if (period >= this.header.checkpoint) writeAll(this.#fd.checksums, unknown, extent * unknown.length);
    }
  }

  close(): void {
    for (const fd of Object.values(this.#fd)) closeSync(fd);
  }

  /** Throws ENOSPC, also a little before the disk is full. */
  write({ offset, length, data, checksums: given }: Write): void {
    const first = Math.floor(offset / BLOCK_BYTES);
    const blocks = Math.ceil((offset + length) / BLOCK_BYTES) - first;
    const isAligned = offset % BLOCK_BYTES === 0 && length % BLOCK_BYTES === 0;
    if (data === undefined) punchHole(this.#fd.image, offset, length);
    else {
      this.#requireSpace(offset, length);
      writeAll(this.#fd.image, data, offset);
      this.#cachedBytes += length;
      this.#unsyncedBytes += length;
    }
    if (given !== undefined) {
      writeAll(this.#fd.checksums, given, first * CHECKSUM_BYTES);
      return;
    }
    if (data === undefined && isAligned) {
      punchHole(this.#fd.checksums, first * CHECKSUM_BYTES, blocks * CHECKSUM_BYTES);
      return;
    }
    const checksums = Buffer.allocUnsafe(blocks * CHECKSUM_BYTES).fill(0xff);
    for (let i = 0; data !== undefined && isAligned && i < blocks; i++)
      checksums.writeUInt32LE(checksumOf(data.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES)), i * CHECKSUM_BYTES);
    writeAll(this.#fd.checksums, checksums, first * CHECKSUM_BYTES);
  }

  #requireSpace(offset: number, length: number): void {
    this.#uncheckedBytes += length;
    if (this.#uncheckedBytes < SPACE_CHECK_BYTES) return;
    const { bavail, blocks, bsize } = statfsSync(this.#dir);
    if (bavail * bsize > Math.min(RESERVE_BYTES, RESERVE_SHARE * blocks * bsize)) {
      this.#uncheckedBytes = 0;
      return;
    }
    const allocated = dataAfter(this.#fd.image, offset);
    if (allocated?.start !== offset || allocated.end < offset + length) throw new SystemError('ENOSPC', this.#dir);
  }

  async read(into: Buffer, offset: number): Promise<void> {
    let done = 0;
    for (let last = 1; last > 0 && done < into.length; done += last)
      last = (await readAsync(this.#fd.image, into, done, into.length - done, offset + done)).bytesRead;
    into.fill(0, done);
    this.#countRead(done);
  }

  /** Valid until the next call on any copy. Undefined if the piece is all zeros. */
  readPiece(piece: number): Buffer | undefined {
    if (piece * pieceBytes >= fstatSync(this.#fd.image).size) return undefined;
    readAll(this.#fd.image, scratch, piece * pieceBytes);
    this.#countRead(pieceBytes);
    return ZEROS.equals(scratch) ? undefined : scratch;
  }

  /** A piece as a write to another copy. Valid until the next call on any copy. */
  pieceAsWrite(piece: number): Write {
    const { stored: checksums } = this.#checksums(piece);
    const data = this.readPiece(piece) ?? (checksums.some((byte) => byte !== 0) ? ZEROS : undefined);
    return { offset: piece * pieceBytes, length: pieceBytes, data, ...(data && { checksums }) };
  }

  #countRead(bytes: number): void {
    this.#cachedBytes += bytes;
    if (this.#cachedBytes >= 2 * CACHE_BYTES) this.#dropCache();
  }

  #dropCache(): void {
    this.#cachedBytes = 0;
    dropCache(this.#fd.image);
  }

  #checksums(piece: number): { readonly stored: Buffer; readonly position: number } {
    const bytes = (pieceBytes / BLOCK_BYTES) * CHECKSUM_BYTES;
    return { stored: readAll(this.#fd.checksums, Buffer.allocUnsafe(bytes), piece * bytes), position: piece * bytes };
  }

  /** Also fills in the checksums that are unknown. */
  digest(piece: number): Digest {
    const { stored, position } = this.#checksums(piece);
    let data: Buffer | undefined;
    try {
      data = this.readPiece(piece);
    } catch {
      return { hash: `unreadable ${randomUUID()}`, isDamaged: true };
    }
    let [isDamaged, isFilled] = [false, false];
    for (let i = 0; i < pieceBytes / BLOCK_BYTES; i++) {
      const actual = data === undefined ? 0 : checksumOf(data.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES));
      const expected = stored.readUInt32LE(i * CHECKSUM_BYTES);
      if (expected === UNKNOWN) stored.writeUInt32LE(actual, i * CHECKSUM_BYTES);
      isFilled ||= expected === UNKNOWN;
      isDamaged ||= expected !== UNKNOWN && expected !== actual;
    }
    if (isFilled) writeAll(this.#fd.checksums, stored, position);
    return { hash: data === undefined ? '' : hashOf(data), isDamaged };
  }

  /** Replaces each damaged block of a piece by the one in `other`, if that is what was written here. Says whether it replaced any. */
  heal(piece: number, other: Uint8Array): boolean {
    const { stored } = this.#checksums(piece);
    let hasHealed = false;
    for (let i = 0; i < pieceBytes / BLOCK_BYTES; i++) {
      const expected = stored.readUInt32LE(i * CHECKSUM_BYTES);
      const block = other.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES);
      const offset = piece * pieceBytes + i * BLOCK_BYTES;
      if (expected === UNKNOWN || checksumOf(block) !== expected || this.#checksumAt(offset) === expected) continue;
      writeAll(this.#fd.image, block, offset);
      hasHealed = true;
    }
    return hasHealed;
  }

  #checksumAt(offset: number): number | undefined {
    try {
      return checksumOf(readAll(this.#fd.image, scratch.subarray(0, BLOCK_BYTES), offset));
    } catch {
      return undefined;
    }
  }

  async saveStamps(stamps: readonly ExtentStamp[]): Promise<void> {
    const bytes = Buffer.allocUnsafe(STAMP_BYTES);
    for (const [extent, period] of stamps) {
      bytes.writeDoubleLE(period);
      writeAll(this.#fd.stamps, bytes, extent * STAMP_BYTES);
    }
    await sync(this.#fd.stamps);
  }

  /** An open file still takes writes after it has been deleted, and loses them when it is closed. */
  requireLinked(): void {
    if (fstatSync(this.#fd.image).nlink === 0) throw new Error(`${this.#dir} has been deleted`);
  }

  #beginSync(): () => void {
    const [begun, isSmall] = [performance.now(), this.#unsyncedBytes <= QUICK_SYNC.bytes];
    this.#unsyncedBytes = 0;
    return () => {
      if (isSmall) this.#syncMs += (performance.now() - begun - this.#syncMs) / 16;
      this.requireLinked();
      if (this.#cachedBytes >= CACHE_BYTES) this.#dropCache();
    };
  }

  /** Like `sync` without a header. False if it is not expected to be quick, and was not done. */
  syncIfQuick(): boolean {
    if (this.#unsyncedBytes > QUICK_SYNC.bytes || this.#syncMs >= QUICK_SYNC.ms) return false;
    const finish = this.#beginSync();
    fdatasyncSync(this.#fd.image);
    finish();
    return true;
  }

  /** After a failure, nothing is known about earlier writes until the copy is opened again. */
  async sync(header: CopyHeader | undefined): Promise<void> {
    const finish = this.#beginSync();
    await sync(this.#fd.image);
    finish();
    if (header === undefined) return;
    await sync(this.#fd.checksums);
    this.#headerSlot = 1 - this.#headerSlot;
    writeAll(this.#fd.header, encodeHeader(header), this.#headerSlot * HEADER_SLOT_BYTES);
    await sync(this.#fd.header);
  }
}

import {
  closeSync,
  constants,
  existsSync,
  fdatasync,
  fdatasyncSync,
  fstatSync,
  openSync,
  readFileSync,
  statfsSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { ledgerOf, roomFor } from '#core/space/ledger.ts';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { promisify } from 'node:util';
import { crc32 } from 'node:zlib';
import { syncDirectory } from '#adapters/data-dir/data-dir.ts';
import { dataAfter, dropCache, SystemError } from '#storage/snapshots/system-calls.ts';
import type { CopyHeader } from '../core/copy.ts';
import { BLOCK_BYTES, type ExtentMark, isCovered, type Period, type Range, type Write } from '../core/messages.ts';
import { ChecksumTables, readAll, writeAll } from './checksum-tables.ts';
import { CopyImage } from './copy-image.ts';
import {
  COPY_FILES,
  DAMAGE_FILE,
  DamagedCopy,
  decodeHeader,
  decodeMarks,
  decodeSummary,
  encodeHeader,
  encodeSummary,
  HEADER_SLOT_BYTES,
  ROLLED_BACK,
  type Seal,
  MARK_BYTES,
  type Summary,
  summaryPath,
  UNKNOWN,
} from './copy-layout.ts';
import { linksAndSize } from './libc.ts';
import { SKIPS_CHECKS } from './planted-defects.ts';
import type { Prefetch } from './prefetch.ts';

// The open files of one copy: proves them intact, and makes them durable. Writes go to the page cache and are synchronous; only waiting
// for the disk is not.

/** The file system above caches the same data, so this cache is dropped after so much traffic. */
const CACHE_BYTES = 32 * 1024 ** 2;
const SPACE_CHECK_BYTES = 4 * 1024 ** 2;
/** A sync of at most this much is done on the event loop while syncs take less than this, because a thread would add as much again. */
const QUICK_SYNC = { bytes: 256 * 1024, ms: 1 };
/** The checksum tables that are verified when a copy is opened, latest first, and in each later check. Any other is on its first use. */
const TABLES = { onOpen: 1024, perCheck: 16 };
/** Every so many checks read the side files from the disk instead of the cache. */
const UNCACHED_EVERY = 300;
/** More than the primary lets any copy leave unflushed. */
const RECENT_BYTES = 20 * 1024 ** 2;

const sync = promisify(fdatasync);

type Descriptors = Record<(typeof COPY_FILES)[number], number>;

/** What a server remembers of a copy from one use to the next. */
export interface CopyMemory {
  /** Of the header that it wrote last. */
  sequence: number;
  /** The latest writes since the checkpoint, oldest first. They include all that another member may lack. */
  recent: (Range & { readonly period: Period })[];
  /** Undefined once the copy has been written to or opened. */
  prefetch?: Prefetch | undefined;
}

const contentOf = (fd: number): Buffer => readAll(fd, Buffer.allocUnsafe(fstatSync(fd).size), 0);

export class CopyFiles {
  readonly dir: string;
  readonly image: CopyImage;
  /** As on disk. The copy core keeps them current. */
  readonly marks: Map<number, Period>;
  readonly wasClosed: boolean;
  readonly memory: CopyMemory;
  header: CopyHeader;
  readonly #fd: Descriptors;
  readonly #tables: ChecksumTables;
  /** What the two small files must hold, and how long the two large ones must be. */
  readonly #content: Record<'header' | 'stamps', Buffer>;
  readonly #length: Record<'image' | 'checksums', number>;
  #seal: Seal | undefined;
  #headerSlot: number;
  #isWriting = false;
  #checks = 0;
  readonly #paths: readonly string[];
  #appearance = '';
  #dueChecks = 0;
  #recentBytes = 0;
  #cachedBytes = 0;
  #unsyncedBytes = 0;
  /** A moving average over small syncs. */
  #syncMs = QUICK_SYNC.ms;
  #uncheckedBytes = SPACE_CHECK_BYTES;

  private constructor(dir: string, fd: Descriptors, memory: CopyMemory) {
    this.memory = memory;
    this.dir = dir;
    this.#fd = fd;
    this.#paths = [...COPY_FILES.map((name) => join(dir, name)), summaryPath(dir, 0), summaryPath(dir, 1)];
    this.#content = { header: contentOf(fd.header), stamps: contentOf(fd.stamps) };
    const stored = this.#content.header.length === 2 * HEADER_SLOT_BYTES && decodeHeader(this.#content.header);
    if (!stored) throw new DamagedCopy('its header is damaged');
    const { header, seal, slot } = stored;
    [this.header, this.#seal, this.#headerSlot] = [header, seal, slot];
    if ((header.checkpoint > 0 || header.bookmark !== undefined) && existsSync(join(dir, DAMAGE_FILE)))
      throw new DamagedCopy(readFileSync(join(dir, DAMAGE_FILE), 'utf8').slice(0, 200) || 'it is marked as damaged');
    if ((seal?.sequence ?? 0) < memory.sequence && !SKIPS_CHECKS) throw new DamagedCopy(ROLLED_BACK);
    this.#forgetWrites();
    this.wasClosed = seal?.isClosed === true;
    this.marks = decodeMarks(this.#content.stamps);
    const summary = SKIPS_CHECKS ? undefined : this.#readSummary();
    if (summary?.extents.some(({ extent, period }) => (this.marks.get(extent) ?? 0) < period))
      throw new DamagedCopy('its file of stamps is damaged');
    this.#length = { image: summary?.imageBytes ?? 0, checksums: summary?.checksumsBytes ?? 0 };
    const crcs = new Map(summary?.extents.map(({ extent, crc }) => [extent, crc]));
    const uncertain = [...this.marks].flatMap(([extent, period]) =>
      period >= header.checkpoint && !this.wasClosed && !isCovered(header.bookmark, [extent, period]) ? [extent] : [],
    );
    for (const extent of summary === undefined ? this.marks.keys() : uncertain) crcs.set(extent, UNKNOWN);
    this.#tables = new ChecksumTables(fd.checksums, fd.image, crcs);
    this.image = new CopyImage(fd.image, this.#tables, uncertain, (bytes) => {
      this.#cachedBytes += bytes;
      if (this.#cachedBytes >= 2 * CACHE_BYTES) this.#dropCache();
    });
  }

  /** Nobody else may have the copy open. Rejects with an error for `damageOf` unless its files are intact. */
  static async open(dir: string, memory: CopyMemory = { sequence: 0, recent: [] }): Promise<CopyFiles> {
    const opened: number[] = [];
    const prefetchedBytes = memory.prefetch?.bytes ?? 0;
    memory.prefetch = undefined;
    try {
      for (const name of COPY_FILES) {
        if (!existsSync(join(dir, name))) throw new DamagedCopy(`its file "${name}" is missing`);
        opened.push(openSync(join(dir, name), 'r+'));
      }
      const [image = -1, stamps = -1, checksums = -1, header = -1] = opened;
      // A process that was killed may have left unflushed writes, and a failed sync leaves pages that are not on the disk.
      for (const fd of opened) {
        await sync(fd);
        if (fd !== image || prefetchedBytes === 0) dropCache(fd);
      }
      const files = new CopyFiles(dir, { image, stamps, checksums, header }, memory);
      // The prefetched blocks stay until they have probably been read, with as many writes in between.
      files.#cachedBytes = -2 * prefetchedBytes;
      files.verify();
      const latestFirst = [...files.marks].sort(([, a], [, b]) => b - a);
      for (const [i, [extent]] of latestFirst.slice(0, TABLES.onOpen).entries()) {
        files.#tables.verify(extent);
        if (i % TABLES.perCheck === 0) await nextTurn();
      }
      return files;
    } catch (error) {
      for (const fd of opened) closeSync(fd);
      throw error;
    }
  }

  /** Must precede the first write. */
  async beginWriting(): Promise<void> {
    if (this.#seal?.isClosed) await this.#writeHeader(this.header, { ...this.#seal, isClosed: false });
  }

  /** Saves the exact checksums of everything, if they are known. Nothing may be written afterwards. */
  async finishWriting(header: CopyHeader): Promise<void> {
    this.verify();
    if (!this.#isWriting && this.image.isCertain) await this.sync(header, true);
  }

  close(): void {
    for (const fd of Object.values(this.#fd)) closeSync(fd);
  }

  /** Keeps the copy from being opened again. What was noticed while it was open may not be recognizable then. */
  markDamaged({ message }: DamagedCopy): void {
    try {
      writeFileSync(join(this.dir, DAMAGE_FILE), message, { mode: 0o600, flush: true });
    } catch {
      // Its directory is gone, or its disk takes no writes.
    }
  }

  #readSummary(): Summary | undefined {
    if (this.#seal === undefined) return undefined;
    const path = summaryPath(this.dir, this.#seal.summaryFile);
    return decodeSummary(existsSync(path) ? readFileSync(path) : Buffer.alloc(0), this.#seal.summaryCrc);
  }

  /** An open file still takes writes after it has been deleted, and loses them when it is closed. */
  #requireWhole(name: 'image' | 'checksums'): void {
    const { nlink, size } = linksAndSize(this.#fd[name]);
    if (nlink === 0) throw new DamagedCopy(`its file "${name}" has been deleted`);
    if (size < this.#length[name] && !SKIPS_CHECKS) throw new DamagedCopy(`its file "${name}" has been cut short`);
    this.#length[name] = size;
  }

  /**
   * Like `verify`, but skips files that look as they did during a whole turn through the tables: it would only read the same cached
   * pages again. The first check of a change does not count, because a second change within a clock tick leaves the same times.
   */
  verifyIfChanged(): void {
    const appearance = this.#paths
      .map((path) => statSync(path, { throwIfNoEntry: false }))
      .map((found) => `${found?.ino} ${found?.size} ${found?.ctimeMs}`)
      .join();
    const isUncached = (this.#checks + 1) % UNCACHED_EVERY === 0;
    if (appearance !== this.#appearance || isUncached || this.#isWriting)
      this.#dueChecks = 1 + Math.max(1, Math.ceil(this.marks.size / TABLES.perCheck));
    this.#appearance = appearance;
    if (this.#dueChecks-- > 0) this.verify();
    else this.#checks++;
    if (this.#dueChecks === 0) this.#tables.evictAll();
  }

  /** Throws an error for `damageOf` unless the files are as they were written. Reads no data, and the next few checksum tables. */
  verify(): void {
    if (SKIPS_CHECKS) return;
    if (++this.#checks % UNCACHED_EVERY === 0)
      for (const fd of [this.#fd.header, this.#fd.stamps, this.#fd.checksums]) dropCache(fd);
    for (const name of COPY_FILES)
      if (statSync(join(this.dir, name), { throwIfNoEntry: false })?.ino !== fstatSync(this.#fd[name]).ino)
        throw new DamagedCopy(`its file "${name}" has been deleted`);
    for (const name of ['image', 'checksums'] as const) this.#requireWhole(name);
    for (const name of ['header', 'stamps'] as const)
      if (!contentOf(this.#fd[name]).equals(this.#content[name]))
        throw new DamagedCopy(`its file "${name}" has been overwritten`);
    this.#readSummary();
    const block = Buffer.allocUnsafe(BLOCK_BYTES);
    try {
      readAll(this.#fd.image, block, 0);
    } catch {
      // One bad sector can be repaired. Two that are far apart mean that the whole file is unreadable.
      readAll(this.#fd.image, block, Math.max(0, this.#length.image - BLOCK_BYTES));
    }
    // A write that failed is repeated, and its table is not in the file yet.
    const extents = this.#isWriting ? [] : [...this.marks.keys()];
    for (let i = 0; i < Math.min(TABLES.perCheck, extents.length); i++)
      this.#tables.verify(extents[(this.#checks * TABLES.perCheck + i) % extents.length] ?? 0);
  }

  /** Throws ENOSPC, also a little before the disk is full. */
  write(write: Write & { readonly period: Period }): void {
    const { offset, length, period, data } = write;
    if (data !== undefined) this.#requireSpace(offset, length);
    // This write would give an image that was cut short its length back.
    if (offset + length >= this.#length.image) this.#requireWhole('image');
    this.memory.prefetch = undefined;
    this.#isWriting = true;
    this.image.write(write);
    this.#isWriting = false;
    if (data === undefined) return;
    this.#length.image = Math.max(this.#length.image, offset + length);
    this.#cachedBytes += length;
    this.#unsyncedBytes += length;
    if (write.isPiece) return;
    this.memory.recent.push({ offset, length, period });
    this.#recentBytes += length;
    while (this.#recentBytes > RECENT_BYTES)
      this.#recentBytes -= this.memory.recent.shift()?.length ?? this.#recentBytes;
  }

  #requireSpace(offset: number, length: number): void {
    this.#uncheckedBytes += length;
    if (this.#uncheckedBytes < SPACE_CHECK_BYTES) return;
    if (roomFor('copy', ledgerOf(statfsSync(this.dir))) > 0) {
      this.#uncheckedBytes = 0;
      return;
    }
    const allocated = dataAfter(this.#fd.image, offset);
    if (allocated?.start !== offset || allocated.end < offset + length) throw new SystemError('ENOSPC', this.dir);
  }

  #dropCache(): void {
    this.#cachedBytes = 0;
    dropCache(this.#fd.image);
  }

  async saveMarks(marks: readonly ExtentMark[]): Promise<void> {
    // One write for all of them: a new copy of a terabyte gets 65,536.
    const first = marks.reduce((least, [extent]) => Math.min(least, extent), Number.POSITIVE_INFINITY);
    const last = marks.reduce((most, [extent]) => Math.max(most, extent), first);
    const bytes = Buffer.alloc((last + 1 - first) * MARK_BYTES);
    this.#content.stamps.subarray(first * MARK_BYTES).copy(bytes);
    for (const [extent, period] of marks) bytes.writeDoubleLE(period, (extent - first) * MARK_BYTES);
    this.#overwrite('stamps', bytes, first * MARK_BYTES);
    await sync(this.#fd.stamps);
  }

  #overwrite(name: 'header' | 'stamps', bytes: Buffer, position: number): void {
    writeAll(this.#fd[name], bytes, position);
    const known = this.#content[name];
    if (known.length < position + bytes.length) this.#content[name] = Buffer.concat([known], position + bytes.length);
    this.#content[name].set(bytes, position);
  }

  #beginSync(): () => void {
    const [begun, isSmall] = [performance.now(), this.#unsyncedBytes <= QUICK_SYNC.bytes];
    this.#unsyncedBytes = 0;
    return () => {
      if (isSmall) this.#syncMs += (performance.now() - begun - this.#syncMs) / 16;
      this.#requireWhole('image');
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

  /** With a header, the checksums become durable too. After a failure, nothing is known about earlier writes until the next `open`. */
  async sync(header: CopyHeader | undefined, isClosed = false): Promise<void> {
    const finish = this.#beginSync();
    if (header === undefined) return await sync(this.#fd.image).then(finish);
    const coversMore = header.checkpoint > this.header.checkpoint || header.bookmark !== undefined;
    const kept = isClosed || coversMore ? undefined : this.#seal;
    // The summary is made first, so that it describes nothing which the two syncs do not cover.
    const steps = [kept ?? this.#saveSummary(), sync(this.#fd.image).then(finish), sync(this.#fd.checksums)] as const;
    await Promise.allSettled(steps);
    const [summary] = await Promise.all(steps);
    await this.#writeHeader(header, { ...summary, isClosed });
  }

  /** Overwrites the file that the header does not name, which needs no free space. */
  async #saveSummary(): Promise<Pick<Seal, 'summaryFile' | 'summaryCrc'>> {
    for (const name of ['image', 'checksums'] as const) this.#requireWhole(name);
    const extents = [...this.marks].map(([extent, period]) => ({ extent, period, crc: this.#tables.crcOf(extent) }));
    const bytes = encodeSummary({ imageBytes: this.#length.image, checksumsBytes: this.#length.checksums, extents });
    const summaryFile = 1 - (this.#seal?.summaryFile ?? 1);
    const path = summaryPath(this.dir, summaryFile);
    const isNew = !existsSync(path);
    const file = await open(path, constants.O_WRONLY | constants.O_CREAT, 0o600);
    try {
      await file.writeFile(bytes);
      await file.truncate(bytes.length);
      await file.datasync();
    } finally {
      await file.close();
    }
    if (isNew) await syncDirectory(this.dir);
    return { summaryFile, summaryCrc: crc32(bytes) };
  }

  async #writeHeader(header: CopyHeader, seal: Omit<Seal, 'sequence'>): Promise<void> {
    // This write could otherwise hide that the whole directory was rolled back.
    if (!SKIPS_CHECKS && !contentOf(this.#fd.header).equals(this.#content.header))
      throw new DamagedCopy('its file "header" has been overwritten');
    const next = { ...seal, sequence: (this.#seal?.sequence ?? 0) + 1 };
    this.#overwrite('header', encodeHeader(header, next), (1 - this.#headerSlot) * HEADER_SLOT_BYTES);
    [this.header, this.#seal, this.#headerSlot] = [header, next, 1 - this.#headerSlot];
    this.#forgetWrites();
    await sync(this.#fd.header);
    this.memory.sequence = next.sequence;
  }

  #forgetWrites(): void {
    this.memory.recent = this.memory.recent.filter(({ period }) => period >= this.header.checkpoint);
    this.#recentBytes = this.memory.recent.reduce((sum, { length }) => sum + length, 0);
  }
}

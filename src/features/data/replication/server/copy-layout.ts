import { mkdir, readdir, rename, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { readJson, readOptional, syncDirectory, writeWhole } from '#adapters/data-dir/data-dir.ts';
import type { DataSetId } from '#model/backups.ts';
import { ignoreEnoent, isDiskDamage, TaskOrgError } from '#model/errors.ts';
import type { CopyHeader } from '../core/copy.ts';
import type { Period } from '../core/messages.ts';
import { copiesDir } from './control.ts';

// The directory of one copy, `DATA-DIR/replicated/ID`. ../README.md describes its files. The header has the checksum of a summary,
// which has those of the extents' checksum tables, which have those of the blocks.

const FORMAT_VERSION = 1;
/** The file `stamps` has the write-intent marks. */
export const COPY_FILES = ['image', 'stamps', 'checksums', 'header'] as const;
/** Says why the copy cannot be trusted. It stays until the copy has been resynced. */
export const DAMAGE_FILE = 'damaged';
/** The header has two slots, written in turn, so that a torn write leaves the earlier one. */
export const HEADER_SLOT_BYTES = 4096;
export const MARK_BYTES = 8;
/** In place of a checksum. */
export const UNKNOWN = 0xffff_ffff;
/** Offsets in a slot. 0.3.0 reads and writes only what precedes `sequence`, and 0.6.0 what precedes `bookmark`. */
const AT = {
  crc: 24,
  sequence: 32,
  confirmed: 40,
  summaryCrc: 48,
  summaryFile: 52,
  isClosed: 53,
  fullCrc: 56,
  bookmark: 64,
  bookmarkCrc: 80,
} as const;
const SUMMARY_ROW_BYTES = 16;

/** A copy's files are not what was written to them. */
export class DamagedCopy extends Error {}

export const ROLLED_BACK = 'the disk holds an older state of it';
export const LATEST_DAMAGED = 'blocks that were written last are damaged';

/** What the error says about a copy. Undefined for one that leaves it intact, such as a full disk. */
export function damageOf(error: unknown): string | undefined {
  if (error instanceof DamagedCopy) return error.message;
  const { code = '', message } = error as NodeJS.ErrnoException;
  const isDamage = isDiskDamage(error) || code === 'ENOENT' || code === 'EISDIR';
  return isDamage ? `its disk fails: ${message}`.slice(0, 400) : undefined;
}

/** What a header says about the other files. */
export interface Seal {
  /** Rises with every write of the header. */
  readonly sequence: number;
  /** Which of the two summary files is current. */
  readonly summaryFile: number;
  readonly summaryCrc: number;
  /** The summary is exact for every extent. Otherwise it is for those marked before the checkpoint, and those that the bookmark covers. */
  readonly isClosed: boolean;
}

export interface StoredHeader {
  readonly header: CopyHeader;
  /** Undefined in a new copy, and in one that 0.3.0 wrote last. */
  readonly seal: Seal | undefined;
}

export interface Summary {
  readonly imageBytes: number;
  readonly checksumsBytes: number;
  /** Each extent that has been written. `crc` is that of its checksum table, or UNKNOWN. */
  readonly extents: readonly { readonly extent: number; readonly crc: number; readonly period: Period }[];
}

export const copyDir = (dataDir: string, id: string): string => join(copiesDir(dataDir), id);
export const summaryPath = (dir: string, file: number): string => join(dir, `summary.${file}`);

export function encodeHeader({ term, period, checkpoint, confirmed, bookmark }: CopyHeader, seal?: Seal): Buffer {
  const bytes = Buffer.alloc(HEADER_SLOT_BYTES);
  for (const [i, value] of [term, period, checkpoint].entries()) bytes.writeDoubleLE(value, 8 * i);
  bytes.writeUInt32LE(crc32(bytes.subarray(0, AT.crc)), AT.crc);
  if (seal === undefined) return bytes;
  bytes.writeDoubleLE(seal.sequence, AT.sequence);
  bytes.writeDoubleLE(confirmed, AT.confirmed);
  bytes.writeUInt32LE(seal.summaryCrc, AT.summaryCrc);
  bytes.writeUInt8(seal.summaryFile, AT.summaryFile);
  bytes.writeUInt8(Number(seal.isClosed), AT.isClosed);
  bytes.writeUInt32LE(crc32(bytes.subarray(0, AT.fullCrc)), AT.fullCrc);
  if (bookmark === undefined) return bytes;
  bytes.writeDoubleLE(bookmark.extent, AT.bookmark);
  bytes.writeDoubleLE(bookmark.period, AT.bookmark + 8);
  bytes.writeUInt32LE(crc32(bytes.subarray(0, AT.bookmarkCrc)), AT.bookmarkCrc);
  return bytes;
}

function decodeSlot(bytes: Buffer): StoredHeader | undefined {
  const holds = (at: number): boolean => bytes.readUInt32LE(at) === crc32(bytes.subarray(0, at));
  if (bytes.length < AT.fullCrc + 4 || !holds(AT.crc)) return undefined;
  const numbers = [0, 8, 16, AT.confirmed, AT.sequence].map((at) => bytes.readDoubleLE(at));
  const [term = 0, period = 0, checkpoint = 0, confirmed = 0, sequence = 0] = numbers;
  if (!numbers.every(Number.isSafeInteger)) return undefined;
  const header = { term, period, checkpoint, confirmed };
  if (bytes.subarray(AT.sequence, AT.fullCrc + 4).every((byte) => byte === 0)) return { header, seal: undefined };
  const seal = {
    sequence,
    summaryFile: bytes.readUInt8(AT.summaryFile) & 1,
    summaryCrc: bytes.readUInt32LE(AT.summaryCrc),
    isClosed: bytes.readUInt8(AT.isClosed) === 1,
  };
  if (!holds(AT.fullCrc)) return undefined;
  if (bytes.length < AT.bookmarkCrc + 4 || !holds(AT.bookmarkCrc)) return { header, seal };
  const bookmark = { extent: bytes.readDoubleLE(AT.bookmark), period: bytes.readDoubleLE(AT.bookmark + 8) };
  return Object.values(bookmark).every(Number.isSafeInteger) ? { header: { ...header, bookmark }, seal } : undefined;
}

/** The newer of the valid slots. Every field only rises, so their sum orders them. */
export function decodeHeader(file: Uint8Array): (StoredHeader & { readonly slot: number }) | undefined {
  const sum = ({ header }: StoredHeader): number => header.term + header.period + header.checkpoint;
  return [0, 1]
    .flatMap((slot) => {
      const found = decodeSlot(Buffer.from(file.subarray(slot * HEADER_SLOT_BYTES, (slot + 1) * HEADER_SLOT_BYTES)));
      return found === undefined ? [] : [{ ...found, slot }];
    })
    .sort((a, b) => sum(b) - sum(a) || (b.seal?.sequence ?? 0) - (a.seal?.sequence ?? 0))[0];
}

export function encodeSummary({ imageBytes, checksumsBytes, extents }: Summary): Buffer {
  const bytes = Buffer.alloc((1 + extents.length) * SUMMARY_ROW_BYTES);
  bytes.writeDoubleLE(imageBytes, 0);
  bytes.writeDoubleLE(checksumsBytes, 8);
  for (const [i, { extent, crc, period }] of extents.entries()) {
    const at = (1 + i) * SUMMARY_ROW_BYTES;
    bytes.writeUInt32LE(extent, at);
    bytes.writeUInt32LE(crc, at + 4);
    bytes.writeDoubleLE(period, at + 8);
  }
  return bytes;
}

/** Throws DamagedCopy unless the bytes have that checksum. */
export function decodeSummary(bytes: Buffer, crc: number): Summary {
  if (bytes.length === 0 || bytes.length % SUMMARY_ROW_BYTES !== 0 || crc32(bytes) !== crc)
    throw new DamagedCopy('its summary file is damaged');
  const extents = Array.from({ length: bytes.length / SUMMARY_ROW_BYTES - 1 }, (_, i) => {
    const at = (1 + i) * SUMMARY_ROW_BYTES;
    return { extent: bytes.readUInt32LE(at), crc: bytes.readUInt32LE(at + 4), period: bytes.readDoubleLE(at + 8) };
  });
  return { imageBytes: bytes.readDoubleLE(0), checksumsBytes: bytes.readDoubleLE(8), extents };
}

/** Throws DamagedCopy. */
export function decodeMarks(bytes: Buffer): Map<number, Period> {
  const marks = new Map<number, Period>();
  for (let extent = 0; (extent + 1) * MARK_BYTES <= bytes.length; extent++) {
    const period = bytes.readDoubleLE(extent * MARK_BYTES);
    if (!Number.isSafeInteger(period) || period < 0) throw new DamagedCopy('its file of stamps is damaged');
    if (period > 0) marks.set(extent, period);
  }
  return marks;
}

/** Undefined if it cannot be read. */
export async function readHeader(dir: string): Promise<CopyHeader | undefined> {
  const bytes = await readOptional(join(dir, 'header')).catch(() => undefined);
  return bytes && decodeHeader(bytes)?.header;
}

export const writeHeader = (dir: string, header: CopyHeader): Promise<void> =>
  writeWhole(join(dir, 'header'), Buffer.concat([encodeHeader(header), encodeHeader(header)]));

const readDescription = async (dir: string) =>
  (await readJson(join(dir, 'copy.json')).catch(() => undefined)) as { version?: number; set?: DataSetId } | undefined;

/** Writes `copy.json` unless it is intact. It holds nothing that the records lack. Throws for a format that is too new. */
export async function describeCopy(dir: string, set: DataSetId): Promise<void> {
  const found = await readDescription(dir);
  if ((found?.version ?? 0) > FORMAT_VERSION)
    throw new TaskOrgError('wrong_version', `${dir} was written by a newer release; upgrade this peer`);
  if (found?.set !== set)
    await writeWhole(join(dir, 'copy.json'), Buffer.from(`${JSON.stringify({ version: FORMAT_VERSION, set })}\n`));
}

/** Replaces whatever is in `dir` by an image of zeros. */
export async function createCopyDir(dir: string, set: DataSetId, header: CopyHeader): Promise<void> {
  const fresh = `${dir}.new`;
  await rm(fresh, { recursive: true, force: true });
  await mkdir(fresh, { recursive: true, mode: 0o700 });
  for (const name of COPY_FILES) await writeFile(join(fresh, name), '', { mode: 0o600 });
  await writeHeader(fresh, header);
  await describeCopy(fresh, set);
  await removeCopyDir(dir);
  await renameCopyDir(fresh, dir);
  await syncDirectory(join(dir, '..', '..'));
}

export async function renameCopyDir(from: string, to: string): Promise<void> {
  await rename(from, to);
  await syncDirectory(join(to, '..'));
}

/** The header goes first, so that an interrupted removal leaves nothing that looks complete. */
export async function removeCopyDir(dir: string): Promise<void> {
  if (!(await stat(dir).catch(ignoreEnoent))) return;
  await rm(join(dir, 'header'), { force: true });
  await syncDirectory(dir);
  await rm(dir, { recursive: true, force: true });
}

/** The copies on this disk. `set` is undefined if a copy's description cannot be read. */
export async function listCopies(dataDir: string): Promise<{ id: string; set: DataSetId | undefined }[]> {
  const ids = (await readdir(copiesDir(dataDir)).catch(() => [])).filter((name) => /^[0-9a-f]{32}$/.test(name));
  const setOf = async (id: string) => (await readDescription(copyDir(dataDir, id)))?.set;
  return await Promise.all(ids.map(async (id) => ({ id, set: await setOf(id) })));
}

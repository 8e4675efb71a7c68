import { mkdir, readdir, rename, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { readJson, readOptional, syncDirectory, writeWhole } from '../../../adapters/data-dir/data-dir.ts';
import type { DataSetId } from '../../../model/backups.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { type CopyHeader, EMPTY_HEADER } from '../core/copy.ts';
import { copiesDir } from './control.ts';

// The directory of one copy, `DATA-DIR/replicated/ID`. docs/formats.md describes its files.

const FORMAT_VERSION = 1;
export const COPY_FILES = ['image', 'stamps', 'checksums', 'header'] as const;
/** The header has two slots, written in turn, so that a torn write leaves the earlier one. */
export const HEADER_SLOT_BYTES = 4096;
const FIELDS_BYTES = 24;

export const copyDir = (dataDir: string, id: string): string => join(copiesDir(dataDir), id);

export function encodeHeader({ term, period, checkpoint }: CopyHeader): Buffer {
  const bytes = Buffer.alloc(HEADER_SLOT_BYTES);
  for (const [i, value] of [term, period, checkpoint].entries()) bytes.writeDoubleLE(value, 8 * i);
  bytes.writeUInt32LE(crc32(bytes.subarray(0, FIELDS_BYTES)), FIELDS_BYTES);
  return bytes;
}

/** The newer of the valid slots. Every field only rises, so their sum orders them. */
export function decodeHeader(file: Uint8Array): { readonly header: CopyHeader; readonly slot: number } {
  const sum = ({ term, period, checkpoint }: CopyHeader): number => term + period + checkpoint;
  let newest = { header: EMPTY_HEADER, slot: 0 };
  for (const slot of [0, 1]) {
    const bytes = Buffer.from(file.subarray(slot * HEADER_SLOT_BYTES, (slot + 1) * HEADER_SLOT_BYTES));
    if (bytes.length < FIELDS_BYTES + 4 || bytes.readUInt32LE(FIELDS_BYTES) !== crc32(bytes.subarray(0, FIELDS_BYTES)))
      continue;
    const header = { term: bytes.readDoubleLE(0), period: bytes.readDoubleLE(8), checkpoint: bytes.readDoubleLE(16) };
    if (Object.values(header).every(Number.isSafeInteger) && sum(header) > sum(newest.header))
      newest = { header, slot };
  }
  return newest;
}

/** Undefined if the copy, or a part of it, is missing. Throws for a format that is too new. */
export async function readHeader(dir: string): Promise<CopyHeader | undefined> {
  const info = (await readJson(join(dir, 'copy.json'))) as { version?: number } | undefined;
  if ((info?.version ?? 0) > FORMAT_VERSION)
    throw new TaskOrgError('wrong_version', `${dir} was written by a newer release; upgrade this peer`);
  for (const name of COPY_FILES) if (!(await stat(join(dir, name)).catch(() => undefined))) return undefined;
  return decodeHeader((await readOptional(join(dir, 'header'))) ?? new Uint8Array(0)).header;
}

/** Replaces whatever is in `dir` by an image of zeros. */
export async function createCopyDir(dir: string, set: DataSetId, header: CopyHeader): Promise<void> {
  const fresh = `${dir}.new`;
  await rm(fresh, { recursive: true, force: true });
  await mkdir(fresh, { recursive: true, mode: 0o700 });
  for (const name of COPY_FILES) await writeFile(join(fresh, name), '', { mode: 0o600 });
  await writeWhole(join(fresh, 'header'), Buffer.concat([encodeHeader(header), encodeHeader(header)]));
  await writeWhole(join(fresh, 'copy.json'), Buffer.from(`${JSON.stringify({ version: FORMAT_VERSION, set })}\n`));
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
  if (!(await stat(dir).catch(() => undefined))) return;
  await rm(join(dir, 'header'), { force: true });
  await syncDirectory(dir);
  await rm(dir, { recursive: true, force: true });
}

/** The copies on this disk. `set` is undefined if a copy's description cannot be read. */
export async function listCopies(dataDir: string): Promise<{ id: string; set: DataSetId | undefined }[]> {
  const ids = (await readdir(copiesDir(dataDir)).catch(() => [])).filter((name) => /^[0-9a-f]{32}$/.test(name));
  const setOf = async (id: string) =>
    ((await readJson(join(copyDir(dataDir, id), 'copy.json'))) as { set?: DataSetId } | undefined)?.set;
  return await Promise.all(ids.map(async (id) => ({ id, set: await setOf(id) })));
}

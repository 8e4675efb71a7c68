import { closeSync, fstatSync, openSync } from 'node:fs';
import { open, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { writeWhole } from '#adapters/data-dir/data-dir.ts';
import type { DataSetId } from '#model/backups.ts';
import { MAX_VOLUME_BYTES } from '#model/task-replication.ts';
import { dataAfter } from '#storage/snapshots/system-calls.ts';
import { EMPTY_HEADER } from '../core/copy.ts';
import { GEOMETRY } from '../core/messages.ts';
import { TABLE_BYTES } from './checksum-tables.ts';
import type { CopyFiles } from './copy-files.ts';
import { DAMAGE_FILE, describeCopy, readHeader, MARK_BYTES, writeHeader } from './copy-layout.ts';

// Work on a whole copy: finding its damage, and preparing a damaged one for its resync.

const { pieceBytes, extentBytes } = GEOMETRY;
const PARALLEL_READS = 32;

/** Yields those of the pieces that have a damaged block. */
export async function* damagedAmong(
  read: (into: Buffer, offset: number) => Promise<readonly number[]>,
  pieces: Iterable<number>,
): AsyncGenerator<number> {
  const buffer = Buffer.allocUnsafeSlow(pieceBytes);
  for (const piece of pieces) if ((await read(buffer, piece * pieceBytes)).length > 0) yield piece;
}

export async function hasDamageIn({ image }: CopyFiles, pieces: Iterable<number>): Promise<boolean> {
  return !(await damagedAmong((into, offset) => image.read(into, offset), pieces).next()).done;
}

/** Reads the blocks that were written last. */
export async function areIntact({ image, memory }: CopyFiles): Promise<boolean> {
  const ranges = [...new Map(memory.recent.map((write) => [`${write.offset} ${write.length}`, write])).values()];
  for (let i = 0; i < ranges.length; i += PARALLEL_READS) {
    const batch = ranges.slice(i, i + PARALLEL_READS);
    const reads = batch.map(({ offset, length }) => image.read(Buffer.allocUnsafe(length), offset));
    await Promise.allSettled(reads);
    if ((await Promise.all(reads)).some((damaged) => damaged.length > 0)) return false;
  }
  return true;
}

/** Creates the image if it is missing. */
function extentsWithData(image: string): number[] {
  const fd = openSync(image, 'a+', 0o600);
  try {
    const end = Math.min(fstatSync(fd).size, MAX_VOLUME_BYTES);
    const extents: number[] = [];
    for (let at = dataAfter(fd, 0)?.start ?? end; at < end;) {
      const extent = Math.floor(at / extentBytes);
      extents.push(extent);
      at = dataAfter(fd, (extent + 1) * extentBytes)?.start ?? end;
    }
    return extents;
  } finally {
    closeSync(fd);
  }
}

/**
 * Makes a damaged copy an incomplete one, all of which is compared in its next resync. Its image is kept, because it may have the only
 * good version of a block. Its checksums become unknown.
 */
export async function resetCopy(dir: string, set: DataSetId, damage: string): Promise<void> {
  await writeWhole(join(dir, DAMAGE_FILE), Buffer.from(damage));
  const { term = 0 } = (await readHeader(dir)) ?? {};
  // Without a header, an interrupted reset is begun again.
  for (const name of ['header', 'checksums', 'summary.0', 'summary.1']) await rm(join(dir, name), { force: true });
  const extents = extentsWithData(join(dir, 'image'));
  const marks = Buffer.alloc(((extents.at(-1) ?? -1) + 1) * MARK_BYTES);
  for (const extent of extents) marks.writeDoubleLE(1, extent * MARK_BYTES);
  const unknown = Buffer.alloc(TABLE_BYTES, 0xff);
  const checksums = await open(join(dir, 'checksums'), 'w', 0o600);
  try {
    for (const extent of extents) await checksums.write(unknown, 0, TABLE_BYTES, extent * TABLE_BYTES);
    await checksums.datasync();
  } finally {
    await checksums.close();
  }
  await writeWhole(join(dir, 'stamps'), marks);
  await describeCopy(dir, set);
  await writeHeader(dir, { ...EMPTY_HEADER, term });
}

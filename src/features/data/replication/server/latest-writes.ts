import { crc32 } from 'node:zlib';
import { BLOCK_BYTES, type Range, type Write } from '../core/messages.ts';
import type { CopyImage } from './copy-image.ts';

// The writes that a server has answered last, in the memory that outlives it. Its successor continues the mount only on a copy that
// has them. The memory holds the term, and then a ring of entries. All numbers are little-endian doubles.

const ENTRIES = 120;
const TERM_BYTES = 8;
/** Offsets in an entry. `checksum` is that of the write's first sector. An entry counts once it has a `sequence`. */
const AT = { sequence: 0, offset: 8, length: 16, checksum: 24 } as const;
const ENTRY_BYTES = 32;
export const LATEST_WRITES_BYTES: number = TERM_BYTES + ENTRIES * ENTRY_BYTES;

const SECTOR_BYTES = 512;
const ZERO_SECTOR: Buffer = Buffer.alloc(SECTOR_BYTES);

/** What a killed server has left of its mount. */
export interface InterruptedMount {
  /** The write or discard that it had begun. Empty if there is none. */
  readonly unanswered: Range;
  /** The memory of its `LatestWrites`. */
  readonly latestWrites: Buffer;
}

export class LatestWrites {
  readonly #memory: Buffer;
  readonly #term: number;
  #sequence = 0;

  /** Forgets the writes of earlier terms. */
  constructor(memory: Buffer, term: number) {
    this.#memory = memory;
    this.#term = term;
    this.clear();
  }

  /** The term is removed first, because a kill may leave some entries without those that overwrote them. */
  clear(): void {
    this.#memory.writeDoubleLE(0);
    this.#memory.fill(0);
    this.#memory.writeDoubleLE(this.#term);
  }

  /** Call when the copy has the write, and before it is answered. */
  add({ offset, length, data = ZERO_SECTOR }: Write): void {
    const memory = this.#memory;
    const entry = TERM_BYTES + (this.#sequence++ % ENTRIES) * ENTRY_BYTES;
    memory.writeDoubleLE(0, entry + AT.sequence);
    memory.writeDoubleLE(offset, entry + AT.offset);
    memory.writeDoubleLE(length, entry + AT.length);
    memory.writeDoubleLE(crc32(data.subarray(0, SECTOR_BYTES)), entry + AT.checksum);
    memory.writeDoubleLE(this.#sequence, entry + AT.sequence);
  }
}

function newestFirst(memory: Buffer): Record<keyof typeof AT, number>[] {
  const entries = Array.from({ length: ENTRIES }, (_, i) => {
    const read = (at: number): number => memory.readDoubleLE(TERM_BYTES + i * ENTRY_BYTES + at);
    return {
      sequence: read(AT.sequence),
      offset: read(AT.offset),
      length: read(AT.length),
      checksum: read(AT.checksum),
    };
  });
  return entries.filter(({ sequence }) => sequence > 0).sort((a, b) => b.sequence - a.sequence);
}

/** Whether an intact block of the copy is not what the killed server wrote there last. `term` is that of the copy's header. */
export async function lacksLatestWrites(
  image: CopyImage,
  term: number,
  { unanswered, latestWrites }: InterruptedMount,
): Promise<boolean> {
  // A server of 0.8.0 has had the mount since, and records no writes.
  if (latestWrites.readDoubleLE() < term) return false;
  const later: Range[] = [unanswered];
  const block = Buffer.allocUnsafe(BLOCK_BYTES);
  for (const write of newestFirst(latestWrites)) {
    const { offset } = write;
    const isOverwritten = later.some((one) => one.offset < offset + SECTOR_BYTES && offset < one.offset + one.length);
    later.push(write);
    const start = offset % BLOCK_BYTES;
    if (isOverwritten || (await image.read(block, offset - start)).length > 0) continue;
    if (crc32(block.subarray(start, start + SECTOR_BYTES)) !== write.checksum) return true;
  }
  return false;
}

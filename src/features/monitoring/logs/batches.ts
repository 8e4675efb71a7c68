import { crc32 } from 'node:zlib';

// A run's output is a sequence of batches, the same on disk and between machines. An offset counts from the run's first byte.
// Batch: length (4 bytes), CRC-32 (4), entries. Entry: stream (1), time in ms (6), length (4), bytes. All big endian.

const STREAMS = ['mark', 'stdout', 'stderr'] as const;
const BATCH_HEADER = 8;
const ENTRY_HEADER = 11;
/** Of an entry, and about of a batch: twice this fits in a message. */
const MAX_BYTES = 128 * 1024;
const NEWLINE = 10;

export interface Entry {
  readonly stream: (typeof STREAMS)[number];
  readonly at: number;
  readonly data: Uint8Array;
}

export const asBuffer = (bytes: Uint8Array): Buffer => Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);

export function encodeBatches(entries: readonly Entry[]): Buffer {
  const batches: Buffer[] = [];
  let group: Entry[] = [];
  let size = 0;
  const close = (): void => {
    const batch = Buffer.allocUnsafe(BATCH_HEADER + size);
    let offset = BATCH_HEADER;
    for (const { stream, at, data } of group) {
      batch[offset] = STREAMS.indexOf(stream);
      batch.writeUIntBE(Math.max(0, Math.floor(at)), offset + 1, 6);
      batch.writeUInt32BE(data.length, offset + 7);
      batch.set(data, offset + ENTRY_HEADER);
      offset += ENTRY_HEADER + data.length;
    }
    batch.writeUInt32BE(size, 0);
    batch.writeUInt32BE(crc32(batch.subarray(BATCH_HEADER)), 4);
    batches.push(batch);
    [group, size] = [[], 0];
  };
  for (const entry of entries)
    for (let start = 0; start < entry.data.length; start += MAX_BYTES) {
      const part =
        entry.data.length > MAX_BYTES ? { ...entry, data: entry.data.subarray(start, start + MAX_BYTES) } : entry;
      group.push(part);
      size += ENTRY_HEADER + part.data.length;
      if (size >= MAX_BYTES) close();
    }
  if (size > 0) close();
  return Buffer.concat(batches);
}

/** The offsets between the whole, undamaged batches at the start of `bytes`, from 0 to the end of the last. */
export function boundaries(bytes: Buffer): number[] {
  const offsets = [0];
  for (let at = 0; at + BATCH_HEADER < bytes.length;) {
    const end = at + BATCH_HEADER + bytes.readUInt32BE(at);
    if (end === at + BATCH_HEADER || end > bytes.length) break;
    if (crc32(bytes.subarray(at + BATCH_HEADER, end)) !== bytes.readUInt32BE(at + 4)) break;
    offsets.push(end);
    at = end;
  }
  return offsets;
}

export const wholeBatches = (bytes: Buffer): Buffer => bytes.subarray(0, boundaries(bytes).at(-1));

export function decodeBatches(bytes: Buffer): Entry[] {
  const entries: Entry[] = [];
  let start = 0;
  for (const end of boundaries(bytes)) {
    for (let at = start + BATCH_HEADER; at + ENTRY_HEADER <= end;) {
      const next = at + ENTRY_HEADER + bytes.readUInt32BE(at + 7);
      const data = bytes.subarray(at + ENTRY_HEADER, Math.min(next, end));
      entries.push({ stream: STREAMS[bytes[at] ?? 0] ?? 'mark', at: bytes.readUIntBE(at + 1, 6), data });
      at = next;
    }
    start = end;
  }
  return entries;
}

/** The last `tail` lines begin at `offset`, after `skipLines` lines. There are `lines` of them, which may be fewer. */
export function locateTail(bytes: Buffer, tail: number): { offset: number; skipLines: number; lines: number } {
  const offsets = boundaries(bytes);
  if (tail === 0) return { offset: offsets.at(-1) ?? 0, skipLines: 0, lines: 0 };
  let lines: number | undefined;
  for (let i = offsets.length - 2; i >= 0; i--) {
    const offset = offsets[i] ?? 0;
    for (const { stream, data } of decodeBatches(bytes.subarray(offset, offsets[i + 1])).reverse()) {
      if (stream === 'mark') continue;
      lines ??= data.at(-1) === NEWLINE ? 0 : 1;
      for (let at = data.indexOf(NEWLINE); at >= 0; at = data.indexOf(NEWLINE, at + 1)) lines++;
    }
    if (lines !== undefined && lines > tail) return { offset, skipLines: lines - tail, lines: tail };
  }
  return { offset: 0, skipLines: 0, lines: lines ?? 0 };
}

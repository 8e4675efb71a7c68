import { ftruncateSync, writeSync } from 'node:fs';
import { readerOf } from '#storage/snapshots/read-at.ts';
import { beginWriting, dataAfter, type FileStat, punchHole } from '#storage/snapshots/system-calls.ts';
import { STAT_BLOCK_BYTES } from './entries.ts';

export const CHUNK_BYTES = 1024 * 1024;
const BLOCK_BYTES = 4096;
const [wanted, found] = [Buffer.allocUnsafeSlow(CHUNK_BYTES), Buffer.allocUnsafeSlow(CHUNK_BYTES)];

/** An open file of the source. */
export interface Content {
  dataAfter(at: number): ReturnType<typeof dataAfter>;
  /** Like `ReadAt`. `known` is what the target has there, which another machine need not send again. */
  read(into: Uint8Array, at: number, known: Uint8Array): number;
}

export interface ContentCopy {
  readonly from: Content;
  readonly to: number;
  readonly stat: FileStat;
  /** The present size of the target. */
  readonly oldBytes: number;
  /** Reports progress, and may throw to cancel the copy. */
  onRead(bytes: number): void;
  /** Called before each change of the content. It throws if the files are only to be compared. */
  onDifference(): void;
  readonly isComparison: boolean;
}

/** Updates an open file in place. Writes only the blocks that differ, and reads no range that is a hole in both files. */
export function copyContent(copy: ContentCopy): void {
  const { from, to, stat, oldBytes } = copy;
  const sizeBytes = stat.size;
  if (oldBytes !== sizeBytes) copy.onDifference();
  // Looking for holes would add two system calls, or a round trip, to each small file.
  const isDense = sizeBytes <= CHUNK_BYTES && stat.blocks * STAT_BLOCK_BYTES >= sizeBytes;
  let end = oldBytes;
  for (let at = 0; at < sizeBytes;) {
    const data = isDense ? { start: 0, end: sizeBytes } : from.dataAfter(at);
    const [start, stop] = [Math.min(data?.start ?? sizeBytes, sizeBytes), Math.min(data?.end ?? sizeBytes, sizeBytes)];
    if (at < Math.min(start, oldBytes)) copyHole(copy, at, start);
    end = Math.max(end, copyRange(copy, start, stop, oldBytes));
    at = stop;
  }
  if (end !== sizeBytes) ftruncateSync(to, sizeBytes);
}

function copyHole(copy: ContentCopy, start: number, end: number): void {
  for (let old = dataAfter(copy.to, start); old !== undefined && old.start < end; old = dataAfter(copy.to, old.end)) {
    // Zeros are as good as a hole: preallocated space counts as data only while it is cached.
    if (copy.isComparison) copyRange(copy, old.start, Math.min(old.end, end), end);
    else punchHole(copy.to, old.start, Math.min(old.end, end) - old.start);
  }
}

/** Returns the end of the last write, or 0. */
function copyRange(copy: ContentCopy, start: number, end: number, oldBytes: number): number {
  let written = 0;
  for (let at = start; at < end; at += CHUNK_BYTES) {
    const span = Math.min(CHUNK_BYTES, end - at);
    const oldLength = at < oldBytes ? readerOf(copy.to)(found.subarray(0, span), at) : 0;
    const length = copy.from.read(wanted.subarray(0, span), at, found.subarray(0, oldLength));
    const isSame = (first: number, last: number): boolean =>
      last <= oldLength && wanted.compare(found, first, last, first, last) === 0;
    const isBlockSame = (first: number): boolean => isSame(first, Math.min(first + BLOCK_BYTES, length));
    copy.onRead(length);
    if (isSame(0, length)) continue;
    copy.onDifference();
    for (let first = 0; first < length; first += BLOCK_BYTES) {
      let last = first < oldLength ? first : length;
      while (last < length && !isBlockSame(last)) last = Math.min(last + BLOCK_BYTES, length);
      while (first < last) {
        first += writeSync(copy.to, wanted, first, last - first, at + first);
        written = at + first;
      }
    }
    if (oldLength === 0 && length === CHUNK_BYTES) beginWriting(copy.to);
  }
  return written;
}

import { ftruncateSync, writeSync } from 'node:fs';
import { readerOf } from '../../../storage/snapshots/read-at.ts';
import { beginWriting, dataAfter, type FileStat, punchHole, statAt } from '../../../storage/snapshots/system-calls.ts';

const CHUNK_BYTES = 1024 * 1024;
const BLOCK_BYTES = 4096;
const [wanted, found] = [Buffer.allocUnsafeSlow(CHUNK_BYTES), Buffer.allocUnsafeSlow(CHUNK_BYTES)];

export interface ContentCopy {
  readonly from: number;
  readonly to: number;
  readonly sizeBytes: number;
  /** Reports progress, and may throw to cancel the copy. */
  onRead(bytes: number): void;
  /** If this callback is set, the files are only compared, and the first difference calls it. */
  readonly onDifference: (() => never) | undefined;
}

/** Updates an open file in place. Writes only the blocks that differ, and reads no range that is a hole in both files. */
export function copyContent(copy: ContentCopy): void {
  const { from, to, sizeBytes, onDifference } = copy;
  const oldBytes = (statAt(to, '') as FileStat).size;
  if (oldBytes !== sizeBytes) onDifference?.();
  let end = oldBytes;
  for (let at = 0; at < sizeBytes; ) {
    const data = dataAfter(from, at);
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
    if (copy.onDifference) copyRange(copy, old.start, Math.min(old.end, end), end);
    else punchHole(copy.to, old.start, Math.min(old.end, end) - old.start);
  }
}

/** Returns the end of the last write, or 0. */
function copyRange(copy: ContentCopy, start: number, end: number, oldBytes: number): number {
  let written = 0;
  for (let at = start; at < end; at += CHUNK_BYTES) {
    const length = readerOf(copy.from)(wanted.subarray(0, Math.min(CHUNK_BYTES, end - at)), at);
    const oldLength = at < oldBytes ? readerOf(copy.to)(found.subarray(0, length), at) : 0;
    const isSame = (first: number, last: number): boolean =>
      last <= oldLength && wanted.compare(found, first, last, first, last) === 0;
    const isBlockSame = (first: number): boolean => isSame(first, Math.min(first + BLOCK_BYTES, length));
    copy.onRead(length);
    if (isSame(0, length)) continue;
    copy.onDifference?.();
    for (let first = 0; first < length; first += BLOCK_BYTES) {
      let last = first;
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

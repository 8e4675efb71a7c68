import { partitionPoint } from '#model/binary-search.ts';
import type { Extent } from '#ports/data-trees.ts';
import { closingFd } from './closing.ts';
import { area, dataAfter, libc, openFile } from './system-calls.ts';
import type { Piece } from './tree-node.ts';

// Finds the pieces of a file whose blocks have not been written, from their places on the device (Linux's FIEMAP).

const FS_IOC_FIEMAP = 0xc020660b;
/** Byte offsets in `struct fiemap` and in `struct fiemap_extent`, and their sizes. */
const REQUEST = { start: 0, length: 8, mapped: 20, count: 24, bytes: 32 } as const;
const EXTENT = { logical: 0, physical: 8, length: 16, flags: 40, bytes: 56 } as const;
/** With any other flag, the extent has no place yet or is not stored as it reads. */
const FLAG = { last: 0x1, unwritten: 0x800, merged: 0x1000 } as const;
const PLAIN_FLAGS = FLAG.last | FLAG.unwritten | FLAG.merged;
const EXTENTS_PER_CALL = 512;

const { buffer, at: address } = area(REQUEST.bytes + EXTENTS_PER_CALL * EXTENT.bytes);
const numberAt = (at: number): number => buffer.readUInt32LE(at) + buffer.readUInt32LE(at + 4) * 2 ** 32;
const endOf = ({ offset, length }: Extent): number => offset + length;

/** A range of a file, and where it starts on the device. */
interface Placed extends Extent {
  readonly physical: number;
}

/** In order. A range whose place is unknown is left out, also after an error. */
function* placesOf(fd: number, size: number): Generator<Placed, void, undefined> {
  for (let from = 0; from < size;) {
    buffer.fill(0, 0, REQUEST.bytes);
    buffer.writeBigUInt64LE(BigInt(from), REQUEST.start);
    buffer.writeBigUInt64LE(BigInt(size - from), REQUEST.length);
    buffer.writeUInt32LE(EXTENTS_PER_CALL, REQUEST.count);
    const mapped = libc.ioctl(fd, FS_IOC_FIEMAP, address) === 0 ? buffer.readUInt32LE(REQUEST.mapped) : 0;
    for (let i = 0; i < mapped; i++) {
      const at = REQUEST.bytes + i * EXTENT.bytes;
      const [offset, length] = [numberAt(at + EXTENT.logical), numberAt(at + EXTENT.length)];
      if ((buffer.readUInt32LE(at + EXTENT.flags) & ~PLAIN_FLAGS) === 0)
        yield { offset, length, physical: numberAt(at + EXTENT.physical) };
      from = offset + length;
    }
    if (mapped < EXTENTS_PER_CALL) return;
  }
}

/** The ranges of the file that lie on the device outside `written`. They are in order, and adjacent ones are joined. */
export function rangesOutside(places: Iterable<Placed>, written: readonly Extent[]): Extent[] {
  const ranges: Extent[] = [];
  for (const { offset, length, physical } of places) {
    const end = physical + length;
    let next = partitionPoint(written, (range) => endOf(range) <= physical);
    for (let from = physical; from < end; next++) {
      const skipped = written[next] ?? { offset: end, length: 0 };
      const range = { offset: offset + from - physical, length: Math.min(end, skipped.offset) - from };
      const last = ranges.at(-1);
      if (range.length > 0 && last !== undefined && endOf(last) === range.offset)
        ranges[ranges.length - 1] = { offset: last.offset, length: last.length + range.length };
      else if (range.length > 0) ranges.push(range);
      from = endOf(skipped);
    }
  }
  return ranges;
}

/** Those of the file's `pieces` that lie wholly outside `written`, and the holes that still have no blocks. */
export function unwrittenPieces(
  directory: number,
  name: string,
  pieces: readonly Piece[],
  written: readonly Extent[],
): readonly Piece[] {
  const size = pieces.reduce((sum, { length }) => sum + length, 0);
  const fd = size === 0 ? undefined : openFile(directory, name);
  if (fd === undefined) return [];
  return closingFd(fd, () => {
    const ranges = rangesOutside(placesOf(fd, size), written);
    let end = 0;
    return pieces.filter(({ chunk, length }) => {
      const start = end;
      end += length;
      if (chunk === null) return (dataAfter(fd, start)?.start ?? end) >= end;
      const range = ranges[partitionPoint(ranges, (one) => endOf(one) <= start)];
      return range !== undefined && range.offset <= start && end <= endOf(range);
    });
  });
}

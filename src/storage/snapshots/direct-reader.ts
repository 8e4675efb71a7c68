import { constants, readSync } from 'node:fs';
import { area, libc } from './system-calls.ts';

// Reads large ranges of a file past the page cache (O_DIRECT). Filling the cache costs several times the CPU of hashing the bytes,
// and evicts the pages of running tasks.

/** The limit of one read. Smaller ones leave a fast disk idle between them. */
export const RANGE_BYTES = 8 * 1024 * 1024;
/** Of the buffer, the offset and the length. */
const ALIGNMENT = 4096;
const F_SETFL = 4;

const roundUp = (bytes: number): number => Math.ceil(bytes / ALIGNMENT) * ALIGNMENT;

export class DirectReader {
  #buffer: Buffer | undefined;

  /**
   * Valid until the next call. Undefined if the range cannot be read whole in this way, because of the file system, a bad block or
   * the file's end: ordinary reads of `fd` then tell which.
   */
  read(fd: number, offset: number, length: number): Buffer | undefined {
    const skipped = offset % ALIGNMENT;
    const buffer = (this.#buffer ??= alignedBuffer(RANGE_BYTES + 2 * ALIGNMENT));
    if (libc.fcntl(fd, F_SETFL, constants.O_DIRECT) !== 0) return undefined;
    try {
      const got = readSync(fd, buffer, 0, roundUp(skipped + length), offset - skipped);
      return got < skipped + length ? undefined : buffer.subarray(skipped, skipped + length);
    } catch {
      return undefined;
    } finally {
      libc.fcntl(fd, F_SETFL, 0);
    }
  }
}

function alignedBuffer(bytes: number): Buffer {
  const { buffer, at } = area(bytes + ALIGNMENT);
  return buffer.subarray(roundUp(at) - at);
}

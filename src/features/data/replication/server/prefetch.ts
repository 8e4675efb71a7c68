import { open, readFile } from 'node:fs/promises';
import { totalmem } from 'node:os';
import { join } from 'node:path';
import { dataAfter, dropCache } from '#storage/snapshots/system-calls.ts';
import { GEOMETRY } from '../core/messages.ts';
import { decodeMarks } from './copy-layout.ts';

const LIMIT_BYTES = Math.min(256 * 1024 ** 2, totalmem() / 16);
const READ_BYTES = 1024 ** 2;

/**
 * Reads the extents that were written last into the page cache, while the old primary's lease runs out. They hold the journal and the
 * application's log. It writes nothing.
 */
export class Prefetch {
  /** Read so far. Above 0, everything in the image's cache has come from the disk since the prefetch began. */
  bytes = 0;

  /** Stops as soon as `isWanted` is false. */
  async run(dir: string, isWanted: () => boolean): Promise<void> {
    const { extentBytes } = GEOMETRY;
    const latestFirst = [...decodeMarks(await readFile(join(dir, 'stamps')))].sort(([, a], [, b]) => b - a);
    const buffer = Buffer.allocUnsafeSlow(READ_BYTES);
    const image = await open(join(dir, 'image'));
    try {
      await image.datasync();
      dropCache(image.fd);
      for (const [extent] of latestFirst) {
        const end = (extent + 1) * extentBytes;
        for (let at = extent * extentBytes; at < end;) {
          if (!isWanted() || this.bytes >= LIMIT_BYTES) return;
          const data = dataAfter(image.fd, at);
          if (data === undefined || data.start >= end) break;
          const length = Math.min(READ_BYTES, Math.min(end, data.end) - data.start);
          await image.read(buffer, 0, length, data.start);
          this.bytes += length;
          at = data.start + length;
        }
      }
    } finally {
      await image.close();
    }
  }
}

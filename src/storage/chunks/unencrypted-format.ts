import { promisify } from 'node:util';
import { constants, zstdCompress, zstdDecompressSync } from 'node:zlib';
import { TaskOrgError } from '../../model/errors.ts';
import { LIMITS } from '../../model/limits.ts';

// The stored form of what is no secret on this machine, and gone soon (blocks of images): a frame of zstd. Its checksum finds what a disk has
// changed; on the wire it is encrypted with all the rest.

/**
 * For blocks of 1 MiB a third less time than at level 3, and 9 % more bytes (100 MB of programs). A window larger than a block spares zstd
 * to look into two buffers.
 */
const ZSTD = {
  [constants.ZSTD_c_compressionLevel]: 1,
  [constants.ZSTD_c_windowLog]: 21,
  [constants.ZSTD_c_minMatch]: 6,
  [constants.ZSTD_c_checksumFlag]: 1,
};
/** Most frames fit into one buffer of that. */
const FRAME_BYTES = 640 * 1024;

const compress = promisify(zstdCompress);

/** On another thread. The bytes must stay as they are meanwhile. */
export const framed = async (plain: Uint8Array): Promise<Uint8Array> =>
  await compress(plain, { params: ZSTD, pledgedSrcSize: plain.length, chunkSize: FRAME_BYTES });

/** In a buffer of its own. Throws wrong_version for what is no such frame, or holds more than a chunk may. */
export function unframed(frame: Uint8Array): Buffer {
  try {
    // One byte of room spares zlib a second buffer.
    return zstdDecompressSync(frame, { maxOutputLength: LIMITS.chunkBytes, chunkSize: LIMITS.chunkBytes + 1 });
  } catch (cause) {
    throw new TaskOrgError('wrong_version', 'a block of an image is in a form that this release does not know', {
      cause,
      hint: 'update task-org on all machines',
    });
  }
}

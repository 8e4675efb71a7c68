import { promisify } from 'node:util';
import { constants, zstdCompress, zstdDecompressSync } from 'node:zlib';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';

// The stored form of image blocks, which are short-lived and not secret on this machine: one zstd frame. Its checksum detects
// disk errors. On the network, the connection encrypts it.

/**
 * On 1 MiB blocks, a third less time than level 3 for 9 % more bytes (100 MB of programs). A window larger than a block saves
 * zstd from searching two buffers.
 */
const ZSTD = {
  [constants.ZSTD_c_compressionLevel]: 1,
  [constants.ZSTD_c_windowLog]: 21,
  [constants.ZSTD_c_minMatch]: 6,
  [constants.ZSTD_c_checksumFlag]: 1,
};
/** Most frames fit into one buffer of this size. */
const FRAME_BYTES = 640 * 1024;

const compress = promisify(zstdCompress);

/** Compresses on the thread pool. The bytes must not change meanwhile. */
export const framed = async (plain: Uint8Array): Promise<Uint8Array> =>
  await compress(plain, { params: ZSTD, pledgedSrcSize: plain.length, chunkSize: FRAME_BYTES });

/** Returns a new buffer. Throws wrong_version if the frame is invalid or holds more than a chunk may. */
export function unframed(frame: Uint8Array): Buffer {
  try {
    // One spare byte saves zlib a second buffer.
    return zstdDecompressSync(frame, { maxOutputLength: LIMITS.chunkBytes, chunkSize: LIMITS.chunkBytes + 1 });
  } catch (cause) {
    throw new TaskOrgError('wrong_version', 'a block of an image is in a form that this release does not know', {
      cause,
      hint: 'update task-org on all machines',
    });
  }
}

import { randomUUID } from 'node:crypto';
import { open, rm, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';

const PIECE_BYTES = 1024 * 1024;
const CHECK_EVERY_BYTES = 16 * 1024 * 1024;

/**
 * Receives all of `source` into a temporary file in `dir`, and then lets `work` read it. Resolves with its size. Throws too_large once
 * the file is larger than the space that is still free.
 */
export async function withSpooled(
  source: AsyncIterable<Uint8Array>,
  dir: string,
  work: (pieces: AsyncIterable<Uint8Array>) => Promise<void>,
): Promise<number> {
  const path = join(dir, `.upload-${randomUUID()}`);
  const file = await open(path, 'wx+', 0o600);
  try {
    // Without a name, it does not outlive a crash.
    await rm(path);
    let sizeBytes = 0;
    let checkAt = CHECK_EVERY_BYTES;
    for await (const piece of source) {
      await file.appendFile(piece);
      sizeBytes += piece.length;
      if (sizeBytes < checkAt) continue;
      checkAt = sizeBytes + CHECK_EVERY_BYTES;
      const { bavail, bsize } = await statfs(dir);
      if (sizeBytes > bavail * bsize)
        throw new TaskOrgError(
          'too_large',
          `the files need more than half of the free space in ${dir}; nothing was written`,
          {
            hint: "copy them in parts, or free space on the replica's machine",
          },
        );
    }
    async function* pieces(): AsyncGenerator<Uint8Array> {
      for (let position = 0; position < sizeBytes;) {
        const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(PIECE_BYTES), 0, PIECE_BYTES, position);
        if (bytesRead === 0) throw new TaskOrgError('internal', 'the temporary file became shorter');
        position += bytesRead;
        yield buffer.subarray(0, bytesRead);
      }
    }
    await work(pieces());
    return sizeBytes;
  } finally {
    await file.close();
  }
}

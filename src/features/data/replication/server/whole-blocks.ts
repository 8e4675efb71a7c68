import { BLOCK_BYTES, type Write } from '../core/messages.ts';
import type { BlockHandlers } from './fuse-device.ts';

// The device has sectors of 512 bytes, and a checksum covers 4 KiB. A part of a block is therefore read, checked and written as the whole.

type Io = Pick<BlockHandlers, 'read' | 'write'>;

const isAligned = (offset: number, length: number): boolean => offset % BLOCK_BYTES === 0 && length % BLOCK_BYTES === 0;

/** Takes any range, and passes only whole blocks on. It relies on getting one write at a time. */
export function inWholeBlocks(blocks: Io): Io {
  const writeBlocks = (write: Write): Promise<unknown> => new Promise((resolve) => blocks.write(write, resolve));

  async function writeParts({ offset, length, data }: Write): Promise<void> {
    for (let done = 0; done < length;) {
      const [at, rest] = [offset + done, length - done];
      const skipped = at % BLOCK_BYTES;
      const isPartial = skipped > 0 || rest < BLOCK_BYTES;
      const bytes = isPartial ? Math.min(rest, BLOCK_BYTES - skipped) : rest - (rest % BLOCK_BYTES);
      const part = data?.subarray(done, done + bytes);
      if (isPartial) {
        const block = Buffer.allocUnsafe(BLOCK_BYTES);
        await blocks.read(block, at - skipped);
        block.fill(part ?? 0, skipped, skipped + bytes);
        await writeBlocks({ offset: at - skipped, length: BLOCK_BYTES, data: block });
      } else await writeBlocks({ offset: at, length: bytes, data: part });
      done += bytes;
    }
  }

  return {
    read: async (into, offset) => {
      if (isAligned(offset, into.length)) return await blocks.read(into, offset);
      const skipped = offset % BLOCK_BYTES;
      const whole = Buffer.allocUnsafe(Math.ceil((skipped + into.length) / BLOCK_BYTES) * BLOCK_BYTES);
      await blocks.read(whole, offset - skipped);
      whole.copy(into, 0, skipped);
    },
    write: (write, done) => {
      if (isAligned(write.offset, write.length)) blocks.write(write, done);
      // The data is copied, because the request's memory is unmapped if the volume is closed meanwhile.
      else
        writeParts({ ...write, data: write.data && Buffer.from(write.data) }).then(
          () => done(),
          () => done(true),
        );
    },
  };
}

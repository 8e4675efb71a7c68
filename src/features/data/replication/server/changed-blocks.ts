import { BLOCK_BYTES, type Write } from '../core/messages.ts';
import type { PrimaryRunner } from './primary-runner.ts';

// Replaying the journal writes the metadata of many past transactions, most of which is on the disk already. Those blocks lie all over
// the device, and each would mark its extent. The next backup would read that extent, and a machine that returns would compare it.

/** Writes only the blocks that differ from the copy's, or are damaged there. It needs whole blocks, and one write at a time. */
export async function writeChangedBlocks(
  runner: Pick<PrimaryRunner, 'readChecked' | 'write'>,
  { offset, length, data }: Write & { readonly data: Uint8Array },
): Promise<void> {
  // The data is copied, because the request's memory is unmapped if the volume is closed meanwhile.
  const [wanted, present] = [Buffer.from(data), Buffer.allocUnsafe(length)];
  const damaged = new Set(await runner.readChecked(present, offset));
  const differs = (at: number): boolean =>
    damaged.has((offset + at) / BLOCK_BYTES) ||
    wanted.compare(present, at, at + BLOCK_BYTES, at, at + BLOCK_BYTES) !== 0;
  for (let start = 0, end = 0; start < length; start = end + BLOCK_BYTES) {
    for (end = start; end < length && differs(end);) end += BLOCK_BYTES;
    const run = { offset: offset + start, length: end - start, data: wanted.subarray(start, end) };
    if (run.length > 0) await new Promise<void>((done) => runner.write(run, done));
  }
}

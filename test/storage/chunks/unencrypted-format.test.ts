import { randomBytes } from 'node:crypto';
import { expect, it } from 'vitest';
import { LIMITS } from '#model/limits.ts';
import { framed, unframed } from '#storage/chunks/unencrypted-format.ts';

it.each([0, 200, 1000, 70_000, LIMITS.chunkBytes])('a truncated image block of %i bytes is refused', async (size) => {
  const plain = Buffer.from(randomBytes(size / 2).toString('hex'));
  const frame = await framed(plain);
  expect(unframed(frame)).toEqual(plain);
  for (const length of size === 0 ? [0, 4] : [0, 4, 6, frame.length >> 1, frame.length - 5])
    expect(() => unframed(frame.subarray(0, length)), `${length} bytes`).toThrow(/block of an image/);
});

import { expect, it } from 'vitest';
import type { MonoMs } from '#model/ids.ts';
import type { ChunkUsage } from '#ports/chunk-store.ts';
import { SpareSpace } from '#storage/blobs/spare-space.ts';
import { MAX_LEASE_MS } from '#storage/transfer/chunk-messages.ts';
import { never } from '#test/fixtures/trees.ts';

it('leaves 30 % of the store free, also when several backups begin together', async () => {
  let now = 0;
  const usage = { usedBytes: 100, availableBytes: 900 } as ChunkUsage;
  const spare = new SpareSpace({ usage: async () => usage }, { mono: () => now as MonoMs });
  const fits = (key: string, bytes: number) =>
    spare.reserve(key, bytes, never).then(
      () => true,
      () => false,
    );
  expect(await fits('films', 650)).toBe(false);
  expect(await Promise.all([fits('films', 400), fits('music', 400)])).toEqual([true, false]);
  expect(await fits('films', 400)).toBe(true);
  spare.release('films');
  expect(await fits('music', 400)).toBe(true);
  now += MAX_LEASE_MS;
  expect(await fits('films', 400)).toBe(true);
});

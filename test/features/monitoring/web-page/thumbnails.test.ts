import { expect, test, vi } from 'vitest';
import { request, sleep } from '#web/state/api.ts';
import { thumbnailOf } from '#web/state/thumbnails.ts';

vi.mock('#web/state/api.ts', () => ({ ApiError: class {}, request: vi.fn(), sleep: vi.fn() }));

test('a thumbnail is requested again at most eight seconds after each failure, until its tile is gone', async () => {
  const tile = new AbortController();
  let failures = 0;
  vi.mocked(request).mockImplementation(async () => {
    if (++failures === 5) tile.abort();
    throw new TypeError('the peer is away');
  });
  const file = { path: 'a.png', sizeBytes: 100, modifiedAt: 1 } as Parameters<typeof thumbnailOf>[1];
  expect(await thumbnailOf('/content?path=a.png', file, tile.signal)).toBeUndefined();
  expect(vi.mocked(sleep).mock.calls.flat()).toEqual([100, 2000, 4000, 8000, 8000, 8000]);
  expect(failures).toBe(5);
});

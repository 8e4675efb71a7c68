import { expect, test, vi } from 'vitest';

const { request, sleep } = vi.hoisted(() => ({ request: vi.fn(), sleep: vi.fn() }));
vi.mock('#web/state/api.ts', () => ({ ApiError: class {}, request, sleep }));

// A static import would bring the browser's types into the type check of all other code.
const { thumbnailOf } = await vi.importActual<{
  thumbnailOf(url: string, file: object, signal: AbortSignal): Promise<unknown>;
}>('#web/state/thumbnails.ts');

test('a thumbnail is requested again at most eight seconds after each failure, until its tile is gone', async () => {
  const tile = new AbortController();
  request.mockImplementation(async () => {
    if (request.mock.calls.length === 5) tile.abort();
    throw new TypeError('the peer is away');
  });
  const file = { path: 'a.png', sizeBytes: 100, modifiedAt: 1 };
  expect(await thumbnailOf('/content?path=a.png', file, tile.signal)).toBeUndefined();
  expect(sleep.mock.calls.flat()).toEqual([100, 2000, 4000, 8000, 8000, 8000]);
  expect(request).toHaveBeenCalledTimes(5);
});

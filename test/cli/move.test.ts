import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import type { ApiClient } from '../../src/client/api-client.ts';
import { move } from '../../src/terminal/move.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => {
  vi.useRealTimers();
  vi.restoreAllMocks();
});

/** Moves a task that stays in one state, with a timeout of 30 s. */
async function moveStuck(state: string) {
  const slot = { state, node: 'n1', generation: '1.1', error: 'engine down', exitCode: null };
  const task = { name: 'db', desired: 'running', slots: [slot], waiting: { slots: [0], rejections: [] } };
  const json = vi.fn().mockResolvedValue({});
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  const client = { get: async () => task, json } as unknown as ApiClient;
  const outcome = move(client, 'db', 0, { timeout: 30 }).catch((error: unknown) => error);
  await vi.advanceTimersByTimeAsync(31_000);
  return { error: await outcome, json, lines: stderr.mock.calls.map(([line]) => String(line).trim()) };
}

test('a move that waits says what for', async () => {
  const { error, lines } = await moveStuck('moving');
  expect(lines).toEqual([3, 13, 23].map((s) => `db: moving on n1: engine down (${s} s)`));
  expect(error).toMatchObject({ code: 'timeout' });
});

test('a move that no machine takes is cancelled, also when the task is not running', async () => {
  const { error, json } = await moveStuck('backoff');
  expect(error).toMatchObject({ code: 'refused' });
  expect(json).toHaveBeenLastCalledWith('POST', '/v1/tasks/db/move', { slot: 0, cancel: true });
});

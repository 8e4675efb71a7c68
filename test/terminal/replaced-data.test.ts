import { expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { awaitData } from '#terminal/replaced-data.ts';

const RUNNING = { slot: 0, state: 'running', startedAt: 1, exitCode: null, error: '' };
const FILLING = { ...RUNNING, state: 'starting', error: 'restoring its data', cause: { kind: 'filling' } };

it.each([
  ['starts at once', [{ desired: 'running', slots: [RUNNING] }], []],
  [
    'takes a while',
    [FILLING, RUNNING].map((slot) => ({ desired: 'running', slots: [slot] })),
    ['db.0: restoring its data'],
  ],
  ['is stopped', [{ desired: 'stopped', slots: [] }], ['db.0 is stopped, and gets the data at its next start.']],
])('the wait for restored data reports a task that %s', async (_, views, later) => {
  const lines: string[] = [];
  vi.spyOn(process.stderr, 'write').mockImplementation((text) => lines.push(String(text).trimEnd()) > 0);
  const client = { get: async () => views.shift() } as unknown as ApiClient;
  await awaitData(client, [{ set: 'db.0' }]);
  expect(lines).toEqual(later);
});

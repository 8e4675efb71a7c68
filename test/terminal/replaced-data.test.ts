import { expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { awaitData, printReplaced } from '#terminal/replaced-data.ts';

const UNDO = 'back to the state before: task-org backup restore db.0 former';
const RUNNING = { slot: 0, state: 'running', startedAt: 1, exitCode: null, error: '' };
const FILLING = { ...RUNNING, state: 'starting', error: 'restoring its data', cause: { kind: 'filling' } };

it.each([
  ['starts at once', [{ desired: 'running', slots: [RUNNING] }], []],
  [
    'takes a while',
    [FILLING, RUNNING].map((slot) => ({ desired: 'running', slots: [slot] })),
    ['db.0: restoring its data', UNDO],
  ],
  ['is stopped', [{ desired: 'stopped', slots: [] }], ['db.0 is stopped, and gets the data at its next start.', UNDO]],
])('the older commands end with the line that undoes a restore, if the task %s', async (_, views, later) => {
  const lines: string[] = [];
  vi.spyOn(process.stdout, 'write').mockReturnValue(true);
  vi.spyOn(process.stderr, 'write').mockImplementation((text) => lines.push(String(text).trimEnd()) > 0);
  const client = { get: async () => views.shift() } as unknown as ApiClient;
  const items = [{ set: 'db.0', backup: 'restored', former: 'former' }];
  await awaitData(client, items, printReplaced({ items }));
  expect(lines).toEqual([UNDO, ...later]);
});

import { setTimeout as delay } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { untilGone } from '../../src/services/api/stop-task.ts';

test('a replica on a suspected machine is not gone until that machine is dead', async () => {
  const member = { status: 'suspect' };
  const task = { id: 't', spec: { name: 'db', stopGraceMs: 0 } };
  const peer = {
    self: 'a',
    state: () => ({ tasks: new Map() }),
    facts: () => new Map([['b', { copies: [{ taskId: 't', state: 'running' }] }]]),
    members: () => new Map([['b', member]]),
  };
  const gone = untilGone({ driver: { peer }, clock: { mono: () => 0 } } as never, task as never).then(() => 'gone');
  expect(await Promise.race([gone, delay(100, 'waits')])).toBe('waits');
  member.status = 'dead';
  expect(await gone).toBe('gone');
});

import { expect, test } from 'vitest';
import { assign, desire, end, init, story, submit } from './fixtures.ts';

test.each([
  [end('t1', 0, 1), /removed: finished$/],
  [end('t1', 0, 1, 'failed'), /removed: failed with exit code \d+$/],
  [desire('t1', 'stopped'), /removed: stopped$/],
])('the event of an automatic removal keeps the outcome (%#)', (command, message) => {
  const s = story(init, submit('t1', { autoRemove: true }), assign('t1', 0, 1, 'n1'), command);
  expect(s.state.tasks.size).toBe(0);
  expect(s.state.events.at(-1)?.message).toMatch(message);
});

import { expect, test, vi } from 'vitest';
import { add } from '#features/compute/strategies/service/configure.ts';

const propose = vi.fn();
const api = { driver: { propose, peer: { state: () => ({ cluster: { version: 14 } }) } } } as never;
const task = { command: ['true'], runtime: 'process' };

test.each([
  ['task', { tasks: [{ name: 'api', ...task, stopGrace: '3d' }] }],
  ['handler', { chain: { name: 'one', handlers: { only: { ...task, stopGrace: '3d' } } } }],
])('an architecture whose %s has a value that 0.8.0 cannot read is refused before it is encrypted', async (_, more) => {
  await expect(add(api, { name: 'one', ...more })).rejects.toThrow(
    /^architecture one: '\S+' is not supported at cluster version 14/,
  );
  expect(propose).not.toHaveBeenCalled();
});

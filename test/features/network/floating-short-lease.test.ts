import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { FloatingAddresses } from '../../../src/features/network/service/floating-addresses.ts';
import { A, clusterState, on, spec, task } from '../../core/lease/fixtures.ts';

const ADDRESS = '192.0.2.50';
/** The times at which `ip` was asked to add the address, and its lifetimes. */
const added = vi.hoisted(() => [] as [number, string | undefined][]);

vi.mock('node:timers/promises', () => ({ setTimeout: (ms: number) => new Promise((done) => setTimeout(done, ms)) }));
vi.mock('../../../src/features/network/service/host.ts', () => ({
  readDevices: async () => [],
  lanAddresses: () => [{ address: '192.0.2.1', prefix: 24, device: 'eth0' }],
}));
vi.mock('../../../src/features/network/service/programs.ts', () => ({
  requirePrograms: () => {},
  messageOf: String,
  attempt: async () => ({ stdout: '' }),
  run: async (_ip: string, args: string[]) => void added.push([Date.now(), args.at(-1)]),
}));

beforeEach(() => void vi.useFakeTimers({ now: 0 }));
afterEach(() => void vi.useRealTimers());

test.each([
  ['an ordinary lease', undefined, [], 0],
  ['a short lease', 2000, [], 1837],
  ['a short lease that the previous agent has waited for', 2000, [ADDRESS], 0],
])('with %s the address is first added after its predecessor is gone', async (_what, shortLeaseMs, inherited, atMs) => {
  const record = task('t', spec({ address: ADDRESS }), [{ g: 5, state: on(A) }]);
  const slots = record.slots.map((slot) => ({ ...slot, ...(shortLeaseMs && { shortLeaseMs }) }));
  const state = clusterState([{ ...record, slots }]);
  const ctx = {
    clock: { mono: () => Date.now() },
    transport: { self: A },
    driver: { peer: { state: () => state } },
    supervisor: { registered: () => new Map([['t.0.1.5.1', Date.now() + (shortLeaseMs ?? 4000) - 100]]) },
  };
  added.length = 0;
  const floating = new FloatingAddresses(ctx as never, inherited, () => {});
  await floating.sync([{ id: record.id, spec: record.spec, replicas: [{ node: A }] }] as never);
  await vi.advanceTimersByTimeAsync(3000);
  floating.stop();
  expect(added[0]).toEqual([atMs, '2']);
});

import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { FloatingAddresses } from '../../../src/features/network/service/floating-addresses.ts';
import { A, clusterState, on, spec, task } from '../../core/lease/fixtures.ts';

const ADDRESS = '192.0.2.50';
/** The times at which `ip` was asked to add the address, and its lifetimes. */
const added = vi.hoisted(() => [] as [number, string | undefined][]);
/** The address as the kernel has it. */
const kernel = vi.hoisted(() => ({ isPresent: false, refuses: false }));

vi.mock('node:timers/promises', () => ({ setTimeout: (ms: number) => new Promise((done) => setTimeout(done, ms)) }));
vi.mock('../../../src/features/network/service/host.ts', () => ({
  readDevices: async () => [],
  lanAddresses: () => [
    { address: '192.0.2.1', prefix: 24, device: 'eth0' },
    ...(kernel.isPresent ? [{ address: '192.0.2.50', prefix: 32, device: 'eth0', dynamic: true }] : []),
  ],
}));
vi.mock('../../../src/features/network/service/programs.ts', () => ({
  requirePrograms: () => {},
  messageOf: String,
  attempt: async (_program: string, args: string[]) => {
    if (args[1] === 'del') kernel.isPresent = false;
    return { stdout: '' };
  },
  run: async (_ip: string, args: string[]) => {
    if (kernel.refuses) throw new Error('ip failed');
    added.push([Date.now(), args.at(-1)]);
  },
}));

beforeEach(() => {
  vi.useFakeTimers({ now: 0 });
  Object.assign(kernel, { isPresent: false, refuses: false });
});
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

/** A new agent that finds the address, and a lease of 40 s, from before a planned restart. */
function afterRestart() {
  const record = task('t', spec({ address: ADDRESS }), [{ g: 5, state: on(A) }]);
  const state = clusterState([record]);
  const lease = { deadline: 40_000 };
  const ctx = {
    clock: { mono: () => Date.now() },
    transport: { self: A },
    driver: { peer: { state: () => state } },
    supervisor: { registered: () => new Map([['t.0.1.5.1', lease.deadline]]) },
  };
  added.length = 0;
  kernel.isPresent = true;
  const services = [{ id: record.id, spec: record.spec, replicas: [{ node: A }] }] as never;
  return { floating: new FloatingAddresses(ctx as never, [ADDRESS], () => {}), lease, services };
}

test('the lifetime shrinks with a restart lease, and a failure to shrink it is reported', async () => {
  const { floating, lease, services } = afterRestart();
  await floating.applyDeadlines(services);
  lease.deadline = 3900;
  kernel.refuses = true;
  await expect(floating.applyDeadlines(services)).rejects.toThrow('ip failed');
  kernel.refuses = false;
  await floating.applyDeadlines(services);
  expect([added.map(([, seconds]) => seconds), kernel.isPresent]).toEqual([['38', '2'], true]);
});

test('an address is deleted if its lease has become too short for any lifetime', async () => {
  const { floating, lease, services } = afterRestart();
  lease.deadline = 2000;
  await floating.applyDeadlines(services);
  expect(kernel.isPresent).toBe(false);
});

test('an address whose task has left during the restart is deleted', async () => {
  await afterRestart().floating.applyDeadlines([]);
  expect(kernel.isPresent).toBe(false);
});

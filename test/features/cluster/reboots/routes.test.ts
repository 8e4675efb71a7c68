import { expect, onTestFinished, test, vi } from 'vitest';
import { powerRoutes } from '#features/cluster/reboots/routes.ts';
import { answerShutdown, shutDownCluster } from '#features/cluster/reboots/shutdown.ts';
import { localSystem } from '#features/cluster/reboots/system.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { createApi } from '#services/api/server.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { N1, N2, N3, N4, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

const PLAN = { ifRequired: true, timeoutMs: 60_000 };

async function api() {
  const { ctx } = await recordsApi(RECORDS_VERSION);
  Object.assign(ctx.driver.peer, { self: 'n1' });
  const app = await createApi(ctx, [{ routes: (routes) => powerRoutes(routes, ctx, async () => ({ items: [] })) }]);
  onTestFinished(() => app.close());
  return async (method: 'POST' | 'PUT' | 'DELETE', path: string, payload?: object) =>
    (await app.inject({ method, url: `/v1/cluster/${path}`, ...(payload && { payload }) })).body;
}

test('checks, stores and removes a schedule', async () => {
  const call = await api();
  const put = (cron: string, timezone = 'UTC') => call('PUT', 'reboot/schedule', { ...PLAN, cron, timezone });
  expect(await put('nightly')).toContain('schedule: expected a cron pattern');
  expect(await put('0 4 * * *', 'Nowhere')).toContain('timezone: expected');
  expect(await put('* 4 * * *')).toContain('more often than once an hour');
  expect(await put('0 4 30 2 *')).toContain('no future time');
  expect(JSON.parse(await put('0 4 * * *')).schedule.nextAt).toBe(Date.parse('2023-11-15T04:00Z'));
  expect(JSON.parse(await call('DELETE', 'reboot/schedule'))).toEqual({ items: [] });
});

test('a peer that has opted out or is no service may not take its machine down', () => {
  const obstacle = (remoteUpgrade: boolean) =>
    localSystem({ settings: { remoteUpgrade }, dataDir: '/none' } as never).obstacle();
  expect([obstacle(false), obstacle(true)]).toEqual([
    expect.stringContaining('opted out'),
    expect.stringContaining('service'),
  ]);
});

test('a shutdown stops every machine before any goes off, its own last, and names what is not saved', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { state } = replicatedCluster();
  const calls: string[] = [];
  const machine = (node: string) =>
    ({
      shutDown: async () => {
        await new Promise((resolve) => setTimeout(resolve, node === N4 ? 5000 : 0));
        calls.push(`stopped ${node}`);
        return node === N3 ? { obstacle: 'opted out' } : { unsaved: node === N2 ? ['cache.0'] : [] };
      },
      switchOff: async () => void calls.push(`off ${node}`),
    }) as never;
  const clusterView = () => ({ condition: (node: string) => ({ kind: node === N1 ? 'lost' : 'ok' }) });
  const request = (node: string, method: string, payload: Uint8Array) => answerShutdown(machine(node), method, payload);
  const ctx = {
    driver: { peer: { self: N4, state: () => state }, clusterView },
    transport: { request, dial: async () => {} },
  };
  const view = shutDownCluster(ctx as never, machine(N4), 60_000);
  await vi.runAllTimersAsync();
  expect(calls).toEqual(['stopped n2', 'stopped n3', 'stopped n4', 'off n2', 'off n4']);
  expect((await view).items.map(({ state, unsaved }) => [state, ...unsaved])).toEqual([
    ['offline', 'db.0'],
    ['stopping', 'cache.0'],
    ['skipped'],
    ['stopping'],
  ]);
});

test('a shutdown dials each machine, and reports one whose peer crashes before the last order', async () => {
  const { state } = replicatedCluster();
  const machine = { shutDown: async () => ({ unsaved: [] }), switchOff: async () => undefined } as never;
  const dialled = new Set<string>();
  const transport = {
    dial: async (node: string) => void dialled.add(node),
    request: async (node: string, method: string, payload: Uint8Array) => {
      if (!dialled.has(node) || (node === N2 && method === 'power.off')) throw new Error('no connection');
      return await answerShutdown(machine, method, payload);
    },
  };
  const driver = { peer: { self: N4, state: () => state }, clusterView: () => ({ condition: () => ({ kind: 'ok' }) }) };
  const { items } = await shutDownCluster({ driver, transport } as never, machine, 60_000);
  expect(items.map((one) => one.state)).toEqual(['stopping', 'failed', 'stopping', 'stopping']);
});

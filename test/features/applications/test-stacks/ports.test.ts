import { once } from 'node:events';
import { connect } from 'node:net';
import { describe, expect, it, onTestFinished } from 'vitest';
import { isUnused, wantedPorts } from '#features/applications/test-stacks/core/ports.ts';
import { type TestStack, testStacks } from '#features/applications/test-stacks/model.ts';
import type { TestStackRequest } from '#features/applications/test-stacks/schemas.ts';
import { choosePorts } from '#features/applications/test-stacks/service/choose-ports.ts';
import { createRelays } from '#features/applications/test-stacks/service/relays.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { TEST_STACK, testStackSite, N1, N2 } from './site.ts';

const service = (fields: object): TaskSpec =>
  taskSpec({ name: 'shop-web', service: 'web', runtime: 'docker', ...fields });
const port = (container: number, fields = {}) => ({ container, host: container, protocol: 'tcp', ...fields });

it.each([
  ['a published port', { ports: [port(80), port(53, { protocol: 'udp' })] }, [[80, false]]],
  ['a port of one address', { ports: [port(5432, { hostIp: '10.0.0.1' })] }, [[5432, false]]],
  ['a domain', { ports: [port(3000)], domains: [{ name: 'a.test', port: 3000 }] }, [[3000, true]]],
  ["Traefik's label", { labels: { 'traefik.http.services.a.loadbalancer.server.port': '81' } }, [[81, true]]],
  ["Caddy's label", { labels: { 'caddy.reverse_proxy': '{{upstreams 82}}' } }, [[82, true]]],
  ['a label that is no port', { labels: { 'traefik.http.services.a.loadbalancer.server.port': 'x' } }, []],
  ['a port that is only exposed', { expose: ['6379'] }, []],
])('a test stack has the ports that clients use: %s', (_, fields, expected) =>
  expect(wantedPorts(service(fields), [])).toEqual(
    expected.map(([container, isProxied]) => ({ container, isProxied })),
  ),
);

describe('the ports of a test stack', () => {
  async function choose(publish: NonNullable<TestStackRequest['publish']>, version = 15) {
    const { ctx } = await recordsApi(version);
    const real = service({ ports: [port(80)], domains: [{ name: 'a.test', port: 81 }] });
    const isolated = service({ name: `${TEST_STACK}-web`, copyOf: { stack: 'shop', task: 'shop-web' } });
    return await choosePorts(ctx, { publish }, [real], [isolated]);
  }

  it('are on loopback, also those that are asked for, unless an address is given', async () => {
    const host = await freePort();
    const { startedOn, ports = [] } = await choose([
      { service: 'web', port: 3000 },
      { service: 'web', port: 3001, host, hostIp: '0.0.0.0' },
    ]);
    expect(startedOn).toBe(N1);
    expect(ports.map(({ container, hostIp }) => `${hostIp} ${container}`)).toEqual([
      '127.0.0.1 3000',
      '0.0.0.0 3001',
      '127.0.0.1 80',
      '127.0.0.1 81',
    ]);
    expect(ports[1]?.host).toBe(host);
    expect(new Set(ports.map((one) => one.host)).size).toBe(4);
  });

  it('refuse a number twice, and an address that the machine lacks', async () => {
    const asked = { service: 'web', port: 80, host: await freePort() };
    await expect(choose([asked, asked])).rejects.toThrow('is in use');
    await expect(choose([{ ...asked, hostIp: '192.0.2.1' }])).rejects.toThrow('is no address of the machine');
  });

  it('stay closed until every machine is upgraded', async () => {
    expect(await choose([], 14)).toEqual({ note: expect.stringContaining('no ports') });
    await expect(choose([{ service: 'web', port: 80 }], 14)).rejects.toThrow('every machine');
  });

  it('are open only on the machine where it was started, and until it ends', async () => {
    const { state } = await testStackSite(true);
    const host = await freePort();
    const ports = [
      { task: `${TEST_STACK}-web`, service: 'web', container: 80, hostIp: '127.0.0.1', host, isProxied: false },
    ];
    const records = new Map([
      [TEST_STACK, { ...(testStacks.get(state, TEST_STACK) as TestStack), startedOn: N1, ports }],
    ]);
    state.tables.set(testStacks.prefix, records);
    expect(isUnused(state, host)).toBe(false);
    async function errorAfter(relays: ReturnType<typeof createRelays>): Promise<string | undefined> {
      onTestFinished(async () => void (await relays.close()));
      await relays.sync();
      const [error] = await once(connect(host, '127.0.0.1').resume(), 'error');
      return error.code;
    }
    expect(await errorAfter(createRelays(() => state, N2, SILENT_LOG))).toBe('ECONNREFUSED');
    const starter = createRelays(() => state, N1, SILENT_LOG);
    // These records have no service network, so it accepts the connection and has nowhere to relay it to.
    expect(await errorAfter(starter)).toBe('ECONNRESET');
    records.clear();
    expect(await errorAfter(starter)).toBe('ECONNREFUSED');
  });
});

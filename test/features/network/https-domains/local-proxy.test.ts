import { once } from 'node:events';
import { chmodSync, mkdirSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { expect, it, onTestFinished, vi } from 'vitest';
import { taskNamed } from '#core/state/task-named.ts';
import { setIssuerKey } from '#features/network/https-domains/core/certificate-commands.ts';
import { managedSpec, proxyDocument, setManagedTask } from '#features/network/https-domains/core/managed-tasks.ts';
import { DEFAULT_IMAGE, PROXY_TASK } from '#features/network/https-domains/model.ts';
import { LocalProxy } from '#features/network/https-domains/service/local-proxy.ts';
import { portConflict } from '#features/network/https-domains/service/taken-ports.ts';
import { metaOf } from '#services/api/context.ts';
import { certificateCluster, scratch } from './certificate-fixtures.ts';

vi.mock('#features/network/https-domains/service/taken-ports.ts', () => ({ portConflict: vi.fn() }));

/** A running proxy whose admin socket records what it is given. */
async function machine() {
  vi.mocked(portConflict).mockResolvedValue(undefined);
  const { api, state, serve } = await certificateCluster();
  await serve('shop', 'shop.example.org');
  const spec = managedSpec(proxyDocument(DEFAULT_IMAGE));
  const key = { sealedKey: new Uint8Array(1), public: 'THUMB' };
  await api.driver.propose(setManagedTask.create(metaOf(api), { name: PROXY_TASK, spec, digest: '' }));
  await api.driver.propose(setIssuerKey.create(metaOf(api), { id: 'account', key }));
  const dataDir = scratch();
  const socket = join(dataDir, 'caddy/control/admin.sock');
  mkdirSync(join(socket, '..'), { recursive: true });
  const loads: string[] = [];
  const admin = createServer(async (request, response) => {
    const body = await text(request);
    // Like Caddy, which sets the socket's mode with every configuration.
    if (request.url === '/load' && loads.push(body)) chmodSync(socket, 0o600);
    response.end(JSON.stringify({ result: { apps: { http: { servers: {} } } } }));
  });
  await once(admin.listen(socket), 'listening');
  onTestFinished(() => void admin.close());
  const taskId = taskNamed(state, PROXY_TASK)?.id;
  const replicas = [{ taskId, slot: 0, generation: { epoch: 1, g: 1 }, state: 'running' }];
  const post = vi.fn();
  const driver = {
    post,
    peer: { state: () => state, self: 'n1', facts: () => new Map([['n1', { copies: replicas }]]) },
  };
  const dns = async () => ({ domain: 'internal', server: { host: '127.0.0.1', port: 53 } });
  function startAgent(): LocalProxy {
    const ctx = { ...api, dataDir, driver, onHostChanged: () => {} };
    const proxy = new LocalProxy(
      ctx as never,
      dns,
      async () => null,
      () => [],
    );
    onTestFinished(() => proxy.stop());
    return proxy;
  }
  return { startAgent, loads, post, taskId, spec };
}

it('loads a configuration once, and the same one after a restart of the agent', async () => {
  const { startAgent, loads } = await machine();
  for (const count of [1, 2]) {
    const proxy = startAgent();
    await expect.poll(() => proxy.report(), { timeout: 30_000 }).toMatchObject({ thumbprint: 'THUMB' });
    await proxy.report();
    expect(loads).toHaveLength(count);
  }
  expect(loads[0]).toContain('BEGIN CERTIFICATE');
  expect(loads[1]).toBe(loads[0]);
});

it('stops a proxy that shares a port, and lets it start only when the port is free', async () => {
  const { startAgent, loads, post, taskId, spec } = await machine();
  const uid = vi.spyOn(process, 'getuid').mockReturnValue(0);
  onTestFinished(() => uid.mockRestore());
  vi.mocked(portConflict).mockResolvedValue('taken');
  const proxy = startAgent();
  await proxy.report();
  const event = { type: 'restart', replicaId: `${taskId}.0.1.1.1`, reason: 'taken' };
  await expect.poll(() => post).toHaveBeenCalledWith({ type: 'runtime', event });
  await expect(proxy.prepare({ spec } as never)).rejects.toThrow('taken');
  expect([await proxy.report(), loads]).toMatchObject([{ served: [], problem: 'taken' }, []]);
  vi.mocked(portConflict).mockResolvedValue(undefined);
  await proxy.prepare({ spec } as never);
  expect(await proxy.report()).not.toHaveProperty('problem');
});

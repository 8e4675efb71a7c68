import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { beforeEach, describe, expect, it, onTestFinished } from 'vitest';
import type { ProxyRoute } from '#features/network/ingress-proxy/model.ts';
import { connectToBackend, wouldLookLocal } from '#features/network/ingress-proxy/sockets.ts';
import { listenProxy } from '#features/network/ingress-proxy/tcp-proxy.ts';
import type { Endpoint } from '#model/endpoint.ts';
import { createListenerSet, endpointKey, statusOf } from '#services/listeners.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

const host = '127.0.0.1';
const route = (backends: Endpoint[], draining: Endpoint[] = []) => ({
  task: 'web',
  listen: { host, port: 0 },
  backends,
  draining,
});

/** Greets with its name, then echoes. */
async function backend(name: string) {
  const server = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on('error', () => {}).write(name);
    socket.pipe(socket);
  });
  await once(server.listen(0, host), 'listening');
  const close = (): void => void server.close();
  onTestFinished(close);
  return { host, port: (server.address() as AddressInfo).port, close };
}

async function start(backends: Endpoint[]) {
  const proxy = await listenProxy(route(backends));
  onTestFinished(proxy.close);
  return { ...proxy, open: () => connect(proxy.port, host) };
}

beforeEach(() => useLongTimeouts());

describe('TCP proxy', () => {
  it('balances, and skips a replica that refuses', async () => {
    const a = await backend('a');
    const proxy = await start([a, await backend('b')]);
    const twice = async () => (await text(proxy.open().end())) + (await text(proxy.open().end()));
    expect(await twice()).toBe('ab');
    a.close();
    expect(await twice()).toBe('bb');
  });

  it('passes a public client on only where it would not look local', async () => {
    const from = (remoteAddress: string) => ({ remoteAddress, destroyed: false }) as Socket;
    const local = route([await backend('a')]);
    expect(await connectToBackend(() => local, 0, from('198.51.100.7'))).toBeUndefined();
    const connection = await connectToBackend(() => local, 0, from('192.168.1.7'));
    expect(await text(connection?.upstream.end() ?? expect.unreachable())).toBe('a');
    expect(wouldLookLocal(route([{ host: '203.0.113.2', port: 80 }]), from('198.51.100.7'))).toBe(false);
  });

  it.each([0, 8_000_000])(
    'holds a connection until there is a replica, then relays %i bytes and the half-close',
    async (size) => {
      const proxy = await start([]);
      const socket = proxy.open().end('x'.repeat(size));
      await once(socket, 'connect');
      proxy.update?.(route([await backend('a')]));
      expect((await text(socket)).length).toBe(size + 1);
    },
  );

  it('keeps connections to a draining replica, and resets them when it is gone', async () => {
    const a = await backend('a');
    const proxy = await start([a]);
    const socket = proxy.open();
    await once(socket, 'data');
    proxy.update?.(route([], [a]));
    socket.write('?');
    expect(String(await once(socket, 'data'))).toBe('?');
    proxy.update?.(route([]));
    expect(await once(socket, 'error')).toMatchObject([{ code: 'ECONNRESET' }]);
  });

  it('reports a taken port, and binds it once it is free', async () => {
    const { port, close } = await backend('other');
    const sync = createListenerSet<ProxyRoute>(endpointKey, listenProxy);
    const routes = [{ ...route([]), listen: { host, port } }];
    expect((await sync(routes)).map(statusOf)[0]?.error).toContain('in use');
    close();
    expect((await sync(routes)).map(statusOf)).toEqual([{ host, port }]);
    await sync([]);
  });
});

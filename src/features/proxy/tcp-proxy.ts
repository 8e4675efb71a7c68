import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { type Endpoint, formatEndpoint } from '../dns/model.ts';
import type { Listener } from '../sidecar/listeners.ts';
import type { ProxyRoute } from './model.ts';

const MAX_CONNECTIONS = 4096;
const CONNECT_TIMEOUT_MS = 1000;
/** How long a new connection waits for a replica: enough for the failover of an exclusive task. */
const BACKEND_WAIT_MS = 10_000;
const RETRY_MS = 50;
const SOCKET_OPTIONS = { allowHalfOpen: true, noDelay: true, keepAlive: true, keepAliveInitialDelay: 30_000 };

/** Balances the connections to one port over a task's replicas, round robin. Bytes are never sent twice. */
export async function listenProxy(initial: ProxyRoute): Promise<Listener<ProxyRoute>> {
  let route = initial;
  let next = 0;
  /** Each client with its backend, once it has one. */
  const clients = new Map<Socket, string | undefined>();

  async function serve(client: Socket): Promise<void> {
    clients.set(client, undefined);
    client.on('error', () => {}).once('close', () => clients.delete(client));
    const deadline = performance.now() + BACKEND_WAIT_MS;
    const first = next++;
    for (let attempt = 0; !client.destroyed && performance.now() < deadline; attempt++) {
      const backend = route.backends[(first + attempt) % route.backends.length];
      const upstream = backend && (await dial(backend));
      if (backend && upstream) {
        if (client.destroyed) return reset(upstream);
        clients.set(client, formatEndpoint(backend));
        relay(client, upstream);
        relay(upstream, client);
        return;
      }
      if (attempt + 1 >= route.backends.length) await delay(RETRY_MS);
    }
    reset(client);
  }

  const server = createServer(SOCKET_OPTIONS, (client) => void serve(client)).on('error', () => {});
  server.maxConnections = MAX_CONNECTIONS;
  await once(server.listen(route.listen), 'listening');
  return {
    port: (server.address() as AddressInfo).port,
    update: (changed) => {
      route = changed;
      const live = new Set([...route.backends, ...route.draining].map(formatEndpoint));
      for (const [client, backend] of clients) if (backend !== undefined && !live.has(backend)) reset(client);
    },
    close: () => {
      server.close();
      for (const client of clients.keys()) reset(client);
    },
  };
}

async function dial(backend: Endpoint): Promise<Socket | undefined> {
  const socket = connect({ ...backend, ...SOCKET_OPTIONS }).on('error', () => {});
  try {
    await once(socket, 'connect', { signal: AbortSignal.timeout(CONNECT_TIMEOUT_MS) });
    return socket;
  } catch {
    socket.destroy();
    return undefined;
  }
}

/** Passes on a half-close as a half-close and an abort as an abort, so that a cut stream never looks complete. */
function relay(from: Socket, to: Socket): void {
  from.pipe(to);
  from.once('close', () => {
    if (!from.readableEnded || !from.writableFinished) reset(to);
  });
}

function reset(socket: Socket): void {
  // libuv refuses to reset a socket that is shutting down.
  if (socket.destroyed || socket.writableEnded) socket.destroy();
  else socket.resetAndDestroy();
}

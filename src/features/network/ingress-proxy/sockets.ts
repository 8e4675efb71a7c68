import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { type Endpoint, formatEndpoint } from '#model/endpoint.ts';
import { isLocalClient } from '#model/ip-address.ts';
import { reset } from '#services/relay.ts';
import type { ProxyRoute } from './model.ts';

export const MAX_CONNECTIONS = 4096;
const CONNECT_TIMEOUT_MS = 1000;
/** How long a new connection waits for a replica: enough for the failover of an exclusive task. */
export const BACKEND_WAIT_MS = 10_000;
const RETRY_MS = 50;
export const SOCKET_OPTIONS = { allowHalfOpen: true, noDelay: true, keepAlive: true, keepAliveInitialDelay: 30_000 };

/** A backend sees the proxy's address. On a private network, a public client would pass its list of local clients. */
export const wouldLookLocal = ({ backends }: ProxyRoute, client: Socket): boolean =>
  !isLocalClient(client.remoteAddress) && backends.some(({ host }) => isLocalClient(host));

/**
 * Tries the route's backends in turn, from number `first`. Undefined if none answers in time, if the client has left, or if it
 * would look local.
 */
export async function connectToBackend(
  route: () => ProxyRoute,
  first: number,
  client: Socket,
): Promise<{ upstream: Socket; backend: string } | undefined> {
  const deadline = performance.now() + BACKEND_WAIT_MS;
  for (let attempt = 0; !client.destroyed && performance.now() < deadline; attempt++) {
    if (wouldLookLocal(route(), client)) break;
    const { backends } = route();
    const backend = backends[(first + attempt) % backends.length];
    const upstream = backend && (await dial(backend));
    if (backend && upstream && !client.destroyed) return { upstream, backend: formatEndpoint(backend) };
    if (upstream) reset(upstream);
    if (attempt + 1 >= route().backends.length) await delay(RETRY_MS);
  }
  return undefined;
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

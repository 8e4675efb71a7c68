import { createSocket, type Socket } from 'node:dgram';
import { type Endpoint, isLoopback } from '#model/endpoint.ts';

const MAX_FLOWS = 1024;
const IDLE_MS = 30_000;

/** The kernel redirects other IPv4 clients. One that arrives before its rule is in place has not passed DOCKER-USER. */
export function isRelayedClient(address = ''): boolean {
  const plain = address.replace(/^::ffff:/, '');
  return isLoopback(plain) || plain.includes(':');
}

/**
 * Passes the datagrams that `server` gets from loopback or over IPv6 on to `target`, and the replies back. The kernel cannot redirect those, and
 * a machine may use its own published DNS server. At the limit, the least recently used flow ends.
 */
export function relayUdp(
  server: Socket,
  target: () => Endpoint,
  sourceFor: (client: string) => string | undefined,
): void {
  const flows = new Map<string, { readonly socket: Socket; readonly timer: NodeJS.Timeout }>();
  const end = (key: string): void => {
    const flow = flows.get(key);
    flows.delete(key);
    clearTimeout(flow?.timer);
    flow?.socket.close();
  };
  const open = (key: string, client: { address: string; port: number }) => {
    const [oldest] = flows.keys();
    if (oldest !== undefined && flows.size >= MAX_FLOWS) end(oldest);
    const timer = setTimeout(() => end(key), IDLE_MS).unref();
    const socket = createSocket('udp4').on('error', () => {});
    socket.bind({ address: sourceFor(client.address) });
    socket.on('message', (reply, from) => {
      const { host, port } = target();
      if (from.address !== host || from.port !== port) return;
      timer.refresh();
      server.send(reply, client.port, client.address);
    });
    return { socket, timer };
  };
  server.on('message', (datagram, client) => {
    if (!isRelayedClient(client.address) || client.port === 0) return;
    const key = `${client.address}:${client.port}`;
    const flow = flows.get(key) ?? open(key, client);
    flows.delete(key);
    flows.set(key, flow);
    flow.timer.refresh();
    const { host, port } = target();
    flow.socket.send(datagram, port, host);
  });
  server.once('close', () => {
    for (const key of flows.keys()) end(key);
  });
}

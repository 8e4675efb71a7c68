import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import type { Endpoint } from '../../model/endpoint.ts';
import { type Listener, listen } from '../../services/listeners.ts';
import { frame, headerOnly, type Protocol, RCODE, readFrames } from './message.ts';
import type { Resolver } from './resolver.ts';

export { Resolver } from './resolver.ts';

const MAX_CONNECTIONS = 256;
/** From one complete query to the next. */
const IDLE_TIMEOUT_MS = 10_000;

/** Listens on UDP and TCP, or on neither. */
export async function listenDns({ host, port }: Endpoint, resolver: Pick<Resolver, 'respond'>): Promise<Listener> {
  const respond = (query: Buffer, client: string, protocol: Protocol): Promise<Buffer | undefined> =>
    resolver.respond(query, client, protocol).catch(() => headerOnly(query, RCODE.SERVFAIL));

  async function serve(socket: Socket): Promise<void> {
    const timer = setTimeout(() => socket.destroy(), IDLE_TIMEOUT_MS);
    socket.on('error', () => {}).once('close', () => clearTimeout(timer));
    for await (const query of readFrames(socket)) {
      timer.refresh();
      const reply = await respond(query, socket.remoteAddress ?? '', 'tcp');
      if (reply === undefined) return;
      await new Promise((resolve) => socket.write(frame(reply), resolve));
    }
  }

  const tcp = createServer(
    { allowHalfOpen: true, noDelay: true },
    (socket) =>
      void serve(socket)
        .catch(() => {})
        .finally(() => socket.destroy()),
  );
  const boundPort = await listen(tcp, { host, port }, MAX_CONNECTIONS);
  const udp = createSocket(host.includes(':') ? 'udp6' : 'udp4').on('error', () => {});
  udp.on('message', (query, from) => {
    respond(query, from.address, 'udp')
      .then((reply) => reply && udp.send(reply, from.port, from.address))
      // The socket was closed meanwhile, or the source port is 0.
      .catch(() => {});
  });
  const listener = {
    port: boundPort,
    close: () => {
      tcp.close();
      udp.close();
    },
  };
  try {
    await once(udp.bind(listener.port, host), 'listening');
    return listener;
  } catch (error) {
    listener.close();
    throw error;
  }
}

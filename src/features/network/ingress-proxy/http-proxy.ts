import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http';
import type { Socket } from 'node:net';
import { pipeline } from 'node:stream';
import { formatEndpoint } from '#model/endpoint.ts';
import { listenOrInherit } from '#services/handover.ts';
import type { Listener } from '#services/listeners.ts';
import { relay, reset } from '#services/relay.ts';
import type { ProxyRoute } from './model.ts';
import { BACKEND_WAIT_MS, connectToBackend, MAX_CONNECTIONS, wouldLookLocal } from './sockets.ts';

/** Longer than clients keep an idle connection, so that they close it first. */
const KEEP_ALIVE_MS = 75_000;
const MAX_ATTEMPTS = 3;
/** RFC 9110 section 7.6.1. `expect` is answered here. Node chunks a body again where `transfer-encoding` says so. */
const HOP_BY_HOP = ['connection', 'proxy-connection', 'keep-alive', 'te', 'upgrade', 'expect'];

function endToEnd({ rawHeaders, headers }: IncomingMessage, ...dropped: string[]): string[] {
  const listed = (headers.connection ?? '').toLowerCase().split(/\s*,\s*/);
  // Dropping a framing header would let a body pass for a second request.
  const names = [...HOP_BY_HOP, ...listed.filter((name) => !/^(content-length|transfer-encoding|host)$/.test(name))];
  return rawHeaders.filter((_, i) => ![...names, ...dropped].includes(rawHeaders[i & ~1]?.toLowerCase() ?? ''));
}

const isRepeatable = ({ method, headers }: IncomingMessage): boolean =>
  (method === 'GET' || method === 'HEAD') && !headers['transfer-encoding'] && !Number(headers['content-length']);

/** Resolves with false if the backend failed before its answer began. */
function forward(incoming: IncomingMessage, response: ServerResponse, upstream: Socket): Promise<boolean> {
  return new Promise((resolve) => {
    const isFramed =
      isRepeatable(incoming) || 'content-length' in incoming.headers || 'transfer-encoding' in incoming.headers;
    const headers = [...endToEnd(incoming), 'Connection', 'close', ...(isFramed ? [] : ['Content-Length', '0'])];
    const options = { method: incoming.method, path: incoming.url, headers, createConnection: () => upstream };
    const outgoing = request(options, (answer) => {
      resolve(true);
      try {
        response.writeHead(answer.statusCode ?? 502, endToEnd(answer, 'transfer-encoding'));
        pipeline(answer, response, () => {});
      } catch {
        response.destroy();
      }
    });
    outgoing.on('error', () => {}).once('close', () => resolve(false));
    response.once('close', () => upstream.destroy());
    if (isRepeatable(incoming)) outgoing.end();
    else incoming.pipe(outgoing);
  });
}

/**
 * Chooses a backend for each request, so that a client's open connection follows a switch. Only a GET or HEAD without a body is
 * ever sent twice.
 */
export async function listenHttpProxy(initial: ProxyRoute): Promise<Listener<ProxyRoute>> {
  let route = initial;
  let next = 0;
  /** Each upstream connection with its backend. */
  const upstreams = new Map<Socket, string>();

  async function connect(client: Socket): Promise<Socket | undefined> {
    const connection = await connectToBackend(() => route, next++, client);
    if (connection === undefined) return undefined;
    const { upstream, backend } = connection;
    upstreams.set(upstream, backend);
    return upstream.once('close', () => upstreams.delete(upstream));
  }

  async function serve(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
    // A successor has the port: the client is told to send its next request on a new connection.
    if (!server.listening) response.shouldKeepAlive = false;
    const fail = (status: number, text: string): void =>
      void response
        .writeHead(status, { 'content-type': 'text/plain', connection: 'close' })
        .end(`${route.task}: ${text}\n`);
    for (let attempt = 1; ; attempt++) {
      const upstream = await connect(incoming.socket);
      if (upstream === undefined && wouldLookLocal(route, incoming.socket))
        return fail(403, 'this port is for clients with a private address');
      if (upstream === undefined) return fail(503, `nothing was ready within ${BACKEND_WAIT_MS / 1000} s`);
      const isAnswered = await forward(incoming, response, upstream).catch(() => false);
      if (isAnswered) return;
      upstream.destroy();
      if (!isRepeatable(incoming) || attempt === MAX_ATTEMPTS) return fail(502, 'the replica did not answer');
    }
  }

  async function upgrade({ method, url, rawHeaders }: IncomingMessage, client: Socket, head: Buffer): Promise<void> {
    const upstream = await connect(client.on('error', () => {}));
    if (upstream === undefined) return reset(client);
    const fields = rawHeaders.map((text, i) => (i % 2 === 0 ? `${text}: ` : `${text}\r\n`)).join('');
    upstream.write(Buffer.concat([Buffer.from(`${method} ${url} HTTP/1.1\r\n${fields}\r\n`, 'latin1'), head]));
    relay(client, upstream);
  }

  const options = { keepAliveTimeout: KEEP_ALIVE_MS, noDelay: true, keepAlive: true };
  const server = createServer(options, (incoming, response) => void serve(incoming, response));
  server.on('upgrade', (incoming, client, head) => void upgrade(incoming, client as Socket, head));
  return {
    port: await listenOrInherit(server, route.listen, MAX_CONNECTIONS),
    update: (changed) => {
      route = changed;
      const live = new Set([...route.backends, ...route.draining].map(formatEndpoint));
      for (const [upstream, backend] of upstreams) if (!live.has(backend)) reset(upstream);
    },
    close: () => {
      server.close();
      server.closeAllConnections();
      for (const upstream of upstreams.keys()) reset(upstream);
    },
  };
}

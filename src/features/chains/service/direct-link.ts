import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { connect, createServer, type Server, type TLSSocket } from 'node:tls';
import { type Static, Type } from 'typebox';
import { Str, Whole } from '../../../model/record-schemas.ts';
import type { DirectListen } from '../../../storage/transfer/direct-server.ts';
import { TLS } from '../../../storage/transfer/wire.ts';

// TLS connections with a pre-shared key, which carry packets for a fraction of the CPU time of the agents' transport.

const CONNECT_MS = 3000;
const MAX_CONNECTIONS = 1024;
const HEARTBEAT_MS = 1000;
const HEARTBEAT = Uint8Array.of(0);
const MAX_MISSED_HEARTBEATS = 4;

const Hex = Type.String({ pattern: '^[0-9a-f]{64}$' });
/** Contains a secret: send it only over an encrypted connection. */
export const Offer = Type.Object({
  /** Absent if it listens on all addresses. */
  host: Type.Optional(Str(64)),
  port: Whole(1, 65_535),
  identity: Hex,
  key: Hex,
});
export type Offer = Static<typeof Offer>;

interface Expected {
  readonly key: Buffer;
  accept(socket: TLSSocket): void;
}

/** Listens from the first offer on. */
export class DirectListener {
  readonly #listen: DirectListen | undefined;
  /** By identity. */
  readonly #expected = new Map<string, Expected>();
  #server: Promise<Server | undefined> | undefined;

  constructor(listen: DirectListen | undefined) {
    this.#listen = listen;
  }

  /** Admits one connection. `signal` withdraws the offer and closes the connection. Undefined if this machine cannot listen. */
  async offer(signal: AbortSignal): Promise<{ offer: Offer; socket: Promise<TLSSocket> } | undefined> {
    const listen = this.#listen;
    if (listen === undefined) return undefined;
    this.#server ??= this.#open(listen)
      .catch(() => this.#open({ ...listen, port: 0 }))
      .catch(() => undefined);
    const address = (await this.#server)?.address() as AddressInfo | null | undefined;
    if (!address || signal.aborted) return undefined;
    const [identity, key] = [randomBytes(32).toString('hex'), randomBytes(32)];
    const { promise, resolve, reject } = Promise.withResolvers<TLSSocket>();
    promise.catch(() => {});
    this.#expected.set(identity, { key, accept: resolve });
    signal.addEventListener('abort', () => {
      this.#expected.delete(identity);
      reject(signal.reason);
      promise.then((socket) => socket.destroy()).catch(() => {});
    });
    const host = ['::', '0.0.0.0'].includes(address.address) ? {} : { host: address.address };
    return { offer: { ...host, port: address.port, identity, key: key.toString('hex') }, socket: promise };
  }

  async close(): Promise<void> {
    (await this.#server)?.close();
  }

  async #open({ host, port }: DirectListen): Promise<Server> {
    const identities = new WeakMap<TLSSocket, string>();
    const pskCallback = (socket: TLSSocket, identity: string): Buffer | null => {
      identities.set(socket, identity);
      return this.#expected.get(identity)?.key ?? null;
    };
    const server = createServer({ ...TLS, pskCallback, handshakeTimeout: CONNECT_MS, noDelay: true }, (socket) => {
      socket.on('error', () => {}); // only the close matters
      const identity = identities.get(socket) ?? '';
      const expected = this.#expected.get(identity);
      if (expected === undefined) return void socket.destroy();
      this.#expected.delete(identity);
      const heartbeat = setInterval(() => socket.writable && socket.write(HEARTBEAT), HEARTBEAT_MS);
      socket.on('close', () => clearInterval(heartbeat));
      expected.accept(socket);
    });
    server.maxConnections = MAX_CONNECTIONS;
    server.on('tlsClientError', (_error, socket) => socket.destroy());
    server.listen({ port, host });
    await once(server, 'listening');
    // Later errors affect a single connection.
    return server.on('error', () => {});
  }
}

/** The connection closes with `signal`, and calls `onSilent` if heartbeats stop, as after a change of a firewall. */
export async function connectDirect(
  host: string,
  { port, identity, key }: Offer,
  signal: AbortSignal,
  onSilent: () => void,
): Promise<TLSSocket> {
  const socket = connect({
    ...TLS,
    host,
    port,
    pskCallback: () => ({ identity, psk: Buffer.from(key, 'hex') }),
    // A server that does not know the key cannot get through with a certificate either.
    ca: [],
    checkServerIdentity: () => undefined,
  });
  const close = (): void => void socket.destroy();
  socket.on('error', () => {}); // only the close matters
  try {
    await once(socket, 'secureConnect', { signal: AbortSignal.any([signal, AbortSignal.timeout(CONNECT_MS)]) });
  } catch (error) {
    close();
    throw error;
  }
  let heardBytes = socket.bytesRead;
  let missed = 0;
  const watch = setInterval(() => {
    missed = socket.bytesRead === heardBytes ? missed + 1 : 0;
    heardBytes = socket.bytesRead;
    if (missed === MAX_MISSED_HEARTBEATS) onSilent();
  }, HEARTBEAT_MS);
  signal.addEventListener('abort', close);
  socket.on('close', () => {
    clearInterval(watch);
    signal.removeEventListener('abort', close);
  });
  return socket.setNoDelay().resume();
}

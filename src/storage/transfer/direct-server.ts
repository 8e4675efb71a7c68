import { createHmac, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { createServer, type Server, type TLSSocket } from 'node:tls';
import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { frame, splitFrames } from '../../model/framing.ts';
import { LIMITS } from '../../model/limits.ts';
import { free } from '../chunks/free.ts';
import { headOf } from '../../driver/chunk-frames.ts';
import { DIRECT_OFFER_MS, type DirectOffer } from '../../ports/direct-chunks.ts';
import { IDLE_MS, readIds, TLS } from './wire.ts';

/** Returns a chunk's stored form in a new buffer, which is freed once it is sent. The receiver verifies it. */
export type ReadStored = (id: ChunkId) => Uint8Array | undefined;

export interface DirectListen {
  /** Undefined: all addresses, IPv4 and IPv6. */
  readonly host: string | undefined;
  /** If it is taken, any free port is used. */
  readonly port: number;
}

/** The `nth` port after that of the agent's first multiaddr, or 0 if that is 0. Undefined if the agent does not listen. */
export function directListen(listen: readonly string[], nth: number): DirectListen | undefined {
  const hosts = listen.map((address) => /^\/ip[46]\/([^/]+)\/tcp\/(\d+)/.exec(address) ?? []);
  const [, host, port = '0'] = hosts[0] ?? [];
  if (host === undefined) return undefined;
  const isEverywhere = hosts.some(([, one]) => one === '::') && hosts.some(([, one]) => one === '0.0.0.0');
  return { host: isEverywhere ? undefined : host, port: port === '0' ? 0 : Number(port) + nth };
}

/** Enough for more than four machines that each use all their connections. Further clients fall back to a stream. */
const CONNECTIONS = 64;
const HANDSHAKE_MS = 3_000;
const END_FRAME = frame(new Uint8Array(0));

/** Listens from the first offer on. Offers are not stored: an identity contains its expiry, and its key proves that we issued it. */
export class DirectServer {
  readonly #listen: DirectListen | undefined;
  readonly #read: ReadStored;
  readonly #secret = randomBytes(32);
  readonly #sockets = new Set<TLSSocket>();
  /** When each connection's offer expires, by `performance.now`. */
  readonly #untilMs = new WeakMap<TLSSocket, number>();
  #port: Promise<number> | undefined;
  #server: Server | undefined;

  constructor(listen: DirectListen | undefined, read: ReadStored) {
    this.#listen = listen;
    this.#read = read;
  }

  /** Throws unreachable. */
  async offer(): Promise<DirectOffer> {
    this.#port ??= this.#start();
    const port = await this.#port;
    const identity = `${Math.round(performance.now() + DIRECT_OFFER_MS)}.${randomBytes(8).toString('hex')}`;
    return { port, identity, key: this.#keyOf(identity) };
  }

  close(): void {
    this.#server?.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #keyOf(identity: string): Buffer {
    return createHmac('sha256', this.#secret).update(identity).digest();
  }

  async #start(): Promise<number> {
    const listen = this.#listen;
    if (listen === undefined) throw new TaskOrgError('unreachable', 'this machine sends chunks over streams only');
    try {
      return await this.#open(listen).catch(() => this.#open({ ...listen, port: 0 }));
    } catch (cause) {
      throw new TaskOrgError('unreachable', 'cannot listen for direct connections', { cause });
    }
  }

  async #open({ host, port }: DirectListen): Promise<number> {
    const pskCallback = (socket: TLSSocket, identity: string): Buffer => {
      this.#untilMs.set(socket, Number.parseInt(identity, 10));
      return this.#keyOf(identity);
    };
    const server = createServer({ ...TLS, pskCallback, handshakeTimeout: HANDSHAKE_MS });
    server.maxConnections = CONNECTIONS;
    // An unknown client or an outdated offer. A member falls back to a stream or asks for a new offer.
    server.on('tlsClientError', () => {});
    server.on('secureConnection', (socket) => {
      this.#sockets.add(socket);
      socket.on('close', () => this.#sockets.delete(socket));
      socket.on('error', () => {}); // only the close matters
      socket.setTimeout(2 * IDLE_MS, () => socket.destroy());
      this.#serve(socket).then(
        () => socket.end(),
        () => socket.destroy(),
      );
    });
    server.listen({ port, host });
    await once(server, 'listening');
    // Later errors affect a single connection.
    server.on('error', () => {});
    this.#server = server;
    return (server.address() as AddressInfo).port;
  }

  async #serve(socket: TLSSocket): Promise<void> {
    for await (const { body } of splitFrames(socket, { prefixBytes: 0, maxBodyBytes: LIMITS.rpcFrameBytes })) {
      // A client that is still a member renews its offer in time.
      if (!((this.#untilMs.get(socket) ?? 0) > performance.now()))
        throw new TaskOrgError('refused', 'the offer has expired');
      for (const id of readIds(body)) await this.#send(socket, id);
      socket.write(END_FRAME);
    }
  }

  /** Reads this chunk while the previous one is still being sent. */
  async #send(socket: TLSSocket, id: ChunkId): Promise<void> {
    const stored = this.#read(id);
    if (socket.writableNeedDrain) await drained(socket);
    if (stored === undefined) return;
    socket.cork();
    socket.write(headOf({ id, stored }));
    socket.write(stored, (error) => {
      if (!error) free(stored);
    });
    socket.uncork();
  }
}

function drained(socket: TLSSocket): Promise<void> {
  return new Promise((resolve, reject) => {
    const settle = (): void => {
      socket.off('drain', settle).off('close', settle);
      if (socket.destroyed) reject(new TaskOrgError('unreachable', 'the connection was closed'));
      else resolve();
    };
    socket.on('drain', settle).on('close', settle);
    if (socket.destroyed) settle();
  });
}

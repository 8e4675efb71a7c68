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

/** A chunk in its stored form, in a buffer of its own, which is freed when it has left. Not verified: whoever gets it does that. */
export type ReadStored = (id: ChunkId) => Uint8Array | undefined;

export interface DirectListen {
  /** Undefined: every address of the machine, of both kinds where it has both. */
  readonly host: string | undefined;
  /** Another free one where this one is taken. */
  readonly port: number;
}

/** The `nth` port after that of an agent's first multiaddr; where that is any free one, so is this. Undefined: it does not listen. */
export function directListen(listen: readonly string[], nth: number): DirectListen | undefined {
  const hosts = listen.map((address) => /^\/ip[46]\/([^/]+)\/tcp\/(\d+)/.exec(address) ?? []);
  const [, host, port = '0'] = hosts[0] ?? [];
  if (host === undefined) return undefined;
  const isEverywhere = hosts.some(([, one]) => one === '::') && hosts.some(([, one]) => one === '0.0.0.0');
  return { host: isEverywhere ? undefined : host, port: port === '0' ? 0 : Number(port) + nth };
}

/** More than four machines that fetch from this one over all of theirs: whoever comes then takes a stream. */
const CONNECTIONS = 64;
const HANDSHAKE_MS = 3_000;
const END_FRAME = frame(new Uint8Array(0));

/** Listens from the first offer on. Keeps no list of offers: what an identity may do is in its name, and its key proves it is ours. */
export class DirectServer {
  readonly #listen: DirectListen | undefined;
  readonly #read: ReadStored;
  readonly #secret = randomBytes(32);
  readonly #sockets = new Set<TLSSocket>();
  /** By `performance.now`: when the offer ends that a connection was made with. */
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
    if (listen === undefined) throw new TaskOrgError('unreachable', 'this machine gives chunks over streams only');
    try {
      return await this.#open(listen).catch(() => this.#open({ ...listen, port: 0 }));
    } catch (cause) {
      throw new TaskOrgError('unreachable', 'no port can be had for direct connections', { cause });
    }
  }

  async #open({ host, port }: DirectListen): Promise<number> {
    const pskCallback = (socket: TLSSocket, identity: string): Buffer => {
      this.#untilMs.set(socket, Number.parseInt(identity, 10));
      return this.#keyOf(identity);
    };
    const server = createServer({ ...TLS, pskCallback, handshakeTimeout: HANDSHAKE_MS });
    server.maxConnections = CONNECTIONS;
    // A stranger, or one whose offer has run out: it takes a stream, or asks anew.
    server.on('tlsClientError', () => {});
    server.on('secureConnection', (socket) => {
      this.#sockets.add(socket);
      socket.on('close', () => this.#sockets.delete(socket));
      socket.on('error', () => {}); // its end is all that matters
      socket.setTimeout(2 * IDLE_MS, () => socket.destroy());
      this.#serve(socket).then(
        () => socket.end(),
        () => socket.destroy(),
      );
    });
    server.listen({ port, host });
    await once(server, 'listening');
    // What goes wrong later is one connection's.
    server.on('error', () => {});
    this.#server = server;
    return (server.address() as AddressInfo).port;
  }

  async #serve(socket: TLSSocket): Promise<void> {
    for await (const { body } of splitFrames(socket, { prefixBytes: 0, maxBodyBytes: LIMITS.rpcFrameBytes })) {
      // It asks for another offer in time, if it is a member still.
      if (!((this.#untilMs.get(socket) ?? 0) > performance.now())) throw new TaskOrgError('refused', 'an old offer');
      for (const id of readIds(body)) await this.#send(socket, id);
      socket.write(END_FRAME);
    }
  }

  /** Read while the one before it leaves. */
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

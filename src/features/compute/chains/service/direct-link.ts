import { randomBytes } from 'node:crypto';
import type { Duplex } from 'node:stream';
import type { TLSSocket } from 'node:tls';
import { type Static, Type } from 'typebox';
import { Str, Whole } from '#model/record-schemas.ts';
import type { TcpAddress } from '#ports/fast-route.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import { dialPsk, PskServer } from '#services/fast/psk.ts';

// TLS connections with a pre-shared key, which carry packets for a fraction of the CPU time of the agents' transport.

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

export class DirectListener {
  readonly #fast: Pick<FastConnections, 'expect'>;
  /** By identity. */
  readonly #expected = new Map<string, Expected>();
  readonly #server = new PskServer((identity) => this.#expected.get(identity));

  constructor(fast: Pick<FastConnections, 'expect'>) {
    this.#fast = fast;
  }

  /** Admits one connection. `signal` withdraws the offer and closes the connection. Undefined if this machine cannot listen. */
  async offer(signal: AbortSignal): Promise<{ offer: Offer; socket: Promise<TLSSocket> } | undefined> {
    const [identity, key] = [randomBytes(32).toString('hex'), randomBytes(32)];
    const address = await this.#fast
      .expect(identity, (socket) => this.#server.accept(socket), signal)
      .catch(() => undefined);
    if (address === undefined || signal.aborted) return undefined;
    const { promise, resolve, reject } = Promise.withResolvers<TLSSocket>();
    promise.catch(() => {});
    const accept = (socket: TLSSocket): void => {
      if (!this.#expected.delete(identity)) return void socket.destroy();
      const heartbeat = setInterval(() => socket.writable && socket.write(HEARTBEAT), HEARTBEAT_MS);
      resolve(socket.on('close', () => clearInterval(heartbeat)));
    };
    this.#expected.set(identity, { key, accept });
    signal.addEventListener('abort', () => {
      this.#expected.delete(identity);
      reject(signal.reason);
      promise.then((socket) => socket.destroy()).catch(() => {});
    });
    return { offer: { ...address, identity, key: key.toString('hex') }, socket: promise };
  }
}

/** The connection closes with `signal`, and calls `onSilent` if heartbeats stop, as after a change of a firewall. */
export async function connectDirect(
  to: TcpAddress | Duplex,
  { identity, key }: Offer,
  signal: AbortSignal,
  onSilent: () => void,
): Promise<TLSSocket> {
  const socket = await dialPsk(to, { identity, key: Buffer.from(key, 'hex') }, signal);
  const close = (): void => void socket.destroy();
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
  return socket.resume();
}

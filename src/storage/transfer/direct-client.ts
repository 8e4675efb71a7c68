import type { OnReadOpts } from 'node:net';
import { type ConnectionOptions, connect, type TLSSocket } from 'node:tls';
import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import type { DirectOffer } from '../../ports/direct-chunks.ts';
import { AnswerReader } from './answer-reader.ts';
import { IDLE_MS, TLS, writeIds } from './wire.ts';

/** On a network where connecting takes longer, a direct connection gains little. */
const CONNECT_MS = 1_500;
const READ_BYTES = 64 * 1024;
const IDLE_CONNECTIONS = 64;

type OnChunk = (chunk: StoredBytes) => void;

/** Fetches chunks over reusable connections, one request at a time on each. */
export class DirectClient {
  /** Maps each idle connection to the identity of its offer. */
  readonly #idle = new Map<Connection, string>();

  /** `onChunk` gets each chunk as it arrives, with bytes that are valid only during the call. If it throws, the transfer ends. */
  async fetch(
    host: string,
    offer: DirectOffer,
    ids: readonly ChunkId[],
    onChunk: OnChunk,
    signal: AbortSignal,
  ): Promise<void> {
    const connection = this.#take(offer.identity) ?? (await Connection.open(host, offer, signal));
    await connection.ask(ids, onChunk, signal);
    if (this.#idle.size >= IDLE_CONNECTIONS) return connection.end();
    this.#idle.set(connection, offer.identity);
    connection.onClose = () => this.#idle.delete(connection);
  }

  close(): void {
    for (const connection of this.#idle.keys()) connection.end();
  }

  #take(identity: string): Connection | undefined {
    for (const [connection, of] of this.#idle)
      if (of === identity) {
        this.#idle.delete(connection);
        return connection;
      }
    return undefined;
  }
}

interface Request {
  readonly wanted: Set<ChunkId>;
  readonly onChunk: OnChunk;
  readonly answered: () => void;
  readonly failed: (error: unknown) => void;
}

class Connection {
  onClose: () => void = () => {};
  readonly #socket: TLSSocket;
  #request: Request | undefined;

  static async open(host: string, { port, identity, key }: DirectOffer, signal: AbortSignal): Promise<Connection> {
    signal.throwIfAborted();
    const ready = Promise.withResolvers<void>();
    const connection = new Connection(host, port, { identity, psk: key }, ready.resolve);
    const socket = connection.#socket;
    const giveUp = (): void => void socket.destroy(new Error('no connection in time'));
    const timer = setTimeout(giveUp, CONNECT_MS);
    signal.addEventListener('abort', giveUp, { once: true });
    socket.once('close', () => ready.reject(unreachable(socket.errored)));
    try {
      await ready.promise;
      return connection;
    } finally {
      clearTimeout(timer);
      signal.removeEventListener('abort', giveUp);
    }
  }

  private constructor(
    host: string,
    port: number,
    credentials: { readonly identity: string; readonly psk: Uint8Array },
    onReady: () => void,
  ) {
    const answer = new AnswerReader({
      onChunk: (chunk) => this.#onChunk(chunk),
      onEnd: () => this.#request?.answered(),
    });
    const onRead = (length: number, buffer: Uint8Array): boolean => {
      try {
        answer.read(buffer.subarray(0, length));
      } catch (error) {
        this.#socket.destroy(error as Error);
      }
      return true;
    };
    const options: ConnectionOptions & { readonly onread: OnReadOpts } = {
      ...TLS,
      host,
      port,
      pskCallback: () => credentials,
      // Knowing the key proves that the server made the offer. No certificate may take its place.
      ca: [],
      checkServerIdentity: () => undefined,
      // Reusing one read buffer means that incoming bytes are copied only once, into their frame.
      onread: { buffer: Buffer.allocUnsafeSlow(READ_BYTES), callback: onRead },
    };
    this.#socket = connect(options);
    this.#socket.on('secureConnect', onReady);
    this.#socket.on('error', () => {}); // reported by the `close` listener
    this.#socket.on('close', () => {
      this.#request?.failed(unreachable(this.#socket.errored));
      this.onClose();
    });
    this.#socket.setTimeout(IDLE_MS, () => this.#socket.destroy(new Error('timed out waiting for data')));
  }

  async ask(ids: readonly ChunkId[], onChunk: OnChunk, signal: AbortSignal): Promise<void> {
    this.onClose = () => {};
    const over = Promise.withResolvers<void>();
    this.#request = { wanted: new Set(ids), onChunk, answered: over.resolve, failed: over.reject };
    const onAbort = (): void => void this.#socket.destroy(toTaskOrgError(signal.reason));
    signal.addEventListener('abort', onAbort, { once: true });
    if (this.#socket.destroyed) over.reject(unreachable(this.#socket.errored));
    else this.#socket.write(writeIds(ids));
    try {
      await over.promise;
    } finally {
      this.#request = undefined;
      signal.removeEventListener('abort', onAbort);
    }
  }

  end(): void {
    this.#socket.destroy();
  }

  #onChunk(chunk: StoredBytes): void {
    if (this.#request?.wanted.delete(chunk.id) !== true)
      throw new TaskOrgError('invalid_input', 'received a chunk that was not requested');
    this.#request.onChunk(chunk);
  }
}

/** Our own errors pass through unchanged. */
const unreachable = (cause: Error | null): TaskOrgError =>
  cause instanceof TaskOrgError
    ? cause
    : new TaskOrgError('unreachable', `the direct connection was lost${cause === null ? '' : `: ${cause.message}`}`, {
        retryable: true,
        cause,
      });

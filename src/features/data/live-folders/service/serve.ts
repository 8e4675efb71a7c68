import type { ChildProcess } from 'node:child_process';
import { randomBytes, randomUUID } from 'node:crypto';
import type { Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { frame } from '#model/framing.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import type { ByteStream } from '#ports/transport.ts';
import { handOver } from '#services/fast/hand-over.ts';
import type { FeatureContext } from '#features/context.ts';
import type { FromServer, ToServer } from '../fuse/control.ts';
import { type Offer, type ServerConfig, ServeRequest } from '../model.ts';
import { returnServer, takeServer } from './server-pool.ts';
import { openSource, type Source, type SourceDeps } from './source.ts';

// Serves a live folder from the machine that has its files. The agent starts a file server, offers the mount a connection to it, and
// permits its work. No data passes through the agent.

const WATCH_MS = 100;
/** A server that has not closed its files by then waits for a stalled volume, and is killed. */
const CLOSE_MS = 500;
const checkRequest = checker(ServeRequest);
/** The servers that wait for a mount of this machine, by the identity of their offer. */
const localOffers = new Map<string, ChildProcess>();

/** Passes the mount's socket to the server of an offer that this agent has made. */
export function connectLocally({ identity }: Offer, socket: Socket): void {
  // Node would go on reading, and drop what the mount sends, until the server has acknowledged the socket.
  (socket as Socket & { _handle?: { readStop(): void } })._handle?.readStop();
  const server = localOffers.get(identity);
  if (server === undefined || socket.destroyed) socket.destroy();
  else server.send({ type: 'socket' } satisfies ToServer, socket);
}

/** One use of a file server. */
class Session {
  readonly server = takeServer();
  readonly #opened = Promise.withResolvers<boolean>();
  readonly #closed = Promise.withResolvers<string | undefined>();
  readonly #source: Source;
  #onTaken: ((isTaken: boolean) => void) | undefined;
  #isClosed = false;
  #isEnding = false;
  /** Why the source has refused a change. */
  refusal: unknown;

  constructor(source: Source) {
    this.#source = source;
    this.server.on('message', this.#onMessage).once('disconnect', this.#onExit);
  }

  /** Resolves to false if the server cannot open the folder. */
  open(config: ServerConfig, { identity, key }: Pick<Offer, 'identity' | 'key'>): Promise<boolean> {
    this.#send({ type: 'open', config, identity, key });
    return this.#opened.promise;
  }

  /** Resolves, with a problem if there was one, once the server has closed its files or was killed. */
  closed(): Promise<string | undefined> {
    return this.#closed.promise;
  }

  readonly take: Parameters<typeof handOver>[1] = (handover) =>
    new Promise((resolve) => {
      if (this.#isClosed) return resolve(false);
      this.#onTaken = resolve;
      this.#send({ type: 'take', handover });
    });

  end(): void {
    if (this.#isEnding) return;
    this.#send({ type: 'close' });
    this.#isEnding = true;
    setTimeout(() => this.#isClosed || this.#onExit(), CLOSE_MS).unref();
  }

  #send(message: ToServer): void {
    if (!this.#isClosed && !this.#isEnding) this.server.send(message);
  }

  readonly #onMessage = (message: FromServer): void => {
    if (message.type === 'opened') this.#opened.resolve(true);
    else if (message.type === 'taken') this.#onTaken?.(message.isTaken);
    else if (message.type === 'ask') void this.#permit(message.isChange);
    else {
      this.#finish(message.problem);
      returnServer(this.server);
    }
  };

  readonly #onExit = (): void => {
    this.server.kill('SIGKILL');
    this.#finish('its server ended');
  };

  #finish(problem: string | undefined): void {
    this.#isClosed = true;
    this.server.off('message', this.#onMessage).off('disconnect', this.#onExit);
    this.#onTaken?.(false);
    this.#opened.resolve(false);
    this.#closed.resolve(problem);
  }

  /** Holds the server back while the replica is paused for a backup, or fenced. */
  async #permit(isChange: boolean): Promise<void> {
    const source = this.#source;
    try {
      if (isChange && !source.config.isReadOnly) await source.allowChange?.();
      while (!this.#isClosed && !source.hasEnded() && source.isHeld()) await delay(WATCH_MS / 10);
      if (source.hasEnded()) this.end();
      else this.#send({ type: 'permit' });
    } catch (error) {
      this.refusal = error;
      this.end();
    }
  }
}

/** Writes an `Offer` to the stream, and serves until the mount disconnects, the stream is closed, or the source ends. */
export async function serveFolder(
  ctx: FeatureContext,
  sources: SourceDeps,
  from: NodeId,
  payload: Uint8Array,
  stream: ByteStream,
  signal: AbortSignal,
): Promise<void> {
  const request = readMessage(payload, checkRequest, 'a request for a live folder');
  const credentials = { identity: randomUUID(), key: randomBytes(32).toString('hex') };
  // The source must outlast the server's open files, so it is not released by `signal` once it is open.
  const inUse = new AbortController();
  let session: Session | undefined;
  const end = (): void => (session === undefined ? inUse.abort() : session.end());
  signal.addEventListener('abort', end, { signal: inUse.signal });
  stream.source[Symbol.asyncIterator]().next().then(end, end);
  let watch: NodeJS.Timeout | undefined;
  try {
    const source = await openSource(ctx, sources, request, inUse.signal);
    inUse.signal.throwIfAborted();
    session = new Session(source);
    watch = setInterval(() => (signal.aborted || source.hasEnded()) && end(), WATCH_MS);
    const config = {
      ...source.config,
      hasRealOwners: request.volume !== undefined,
      protectsDatabases: source.isRunning,
    };
    if (!(await session.open(config, credentials))) {
      const problem = `cannot open ${request.task}:${request.path} as a directory (${await session.closed()})`;
      throw new TaskOrgError('runtime_failed', problem);
    }
    const { take, server } = session;
    const accept = (socket: Parameters<typeof handOver>[0]): Promise<void> => handOver(socket, take).catch(end);
    const isLocal = from === ctx.driver.peer.self;
    if (isLocal) localOffers.set(credentials.identity, server);
    const { port } = isLocal ? { port: 0 } : await ctx.fast.expect(credentials.identity, accept, inUse.signal);
    await stream.write(frame(encodeCbor({ ...credentials, port } satisfies Offer)));
    await session.closed();
    if (session.refusal !== undefined) throw session.refusal;
    await stream.end();
  } finally {
    localOffers.delete(credentials.identity);
    session?.end();
    await session?.closed();
    clearInterval(watch);
    inUse.abort();
  }
}

import { rmSync } from 'node:fs';
import { createServer, type Server, type Socket } from 'node:net';
import { join } from 'node:path';
import { Duplex, pipeline } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import type { TcpAddress } from '#ports/fast-route.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import type { MountAnswer, MountQuestion } from '../fuse/control.ts';
import { messagesOf, sendJson } from '../fuse/protocol.ts';
import { CONNECT_MS, FILES, type Folder, METHOD_SERVE, Offer } from '../model.ts';
import { connectLocally } from './serve.ts';
import { type Located, locateSource, type SourceDeps } from './source.ts';

// Connects a mount to a file server when the mount asks for one. An unused folder has no connection and no timer.

const RETRY_MS = 250;
const REMOUNT_MS = 2000;
const WATCH_MS = 500;
/** Failures that are further apart belong to different outages, and the later one is waited for again. */
const OUTAGE_GAP_MS = 60_000;
/** With one other machine. Each connection holds a stream of the transport, and the rest must stay free for transfers. */
const MAX_CONNECTIONS = 24;
/** How long `checkRelays` waits, and how many folders it tries at once. */
const CHECK = { waitMs: 5000, parallel: 3 };
const checkOffer = checker(Offer);

export interface RelayDeps {
  readonly ctx: FeatureContext;
  readonly api: ApiContext;
  readonly sources: SourceDeps;
  /** Mounts the folder if need be, or rejects. */
  expectMounted(): Promise<void>;
  /** Throws if the folder may not be connected. */
  expectAllowed(): void;
  /** Never rejects. */
  beforeDeletion(name: string): Promise<void>;
}

/** The relays of one agent by directory, and the socket on which the mount process reaches them. */
interface Listener {
  readonly relays: Map<string, Relay>;
  readonly server: Server;
  readonly connections: Map<NodeId, number>;
  checking?: Promise<unknown> | undefined;
}
const listeners = new WeakMap<FeatureContext, Listener>();

/** The mount sends nothing more until it has an answer. */
async function readQuestion(socket: Socket): Promise<MountQuestion> {
  for await (const message of messagesOf(socket.iterator({ destroyOnReturn: false })))
    return JSON.parse(String(message));
  throw new TaskOrgError('aborted', 'the mount has left');
}

function listen(ctx: FeatureContext): Listener {
  const path = join(ctx.dataDir, FILES.data);
  const relays = new Map<string, Relay>();
  const server = createServer(async (socket) => {
    const question = await readQuestion(socket.on('error', () => {})).catch(() => undefined);
    await (question && relays.get(question.directory)?.answer(question, socket));
    socket.destroy();
  });
  rmSync(path, { force: true });
  server.on('error', (error) => ctx.log.error({ error: String(error) }, 'live folders cannot reach the agent'));
  // Whoever can connect gets the files, so the socket must be private from the start.
  const umask = process.umask(0o077);
  server.listen(path).unref();
  process.umask(umask);
  const listener = { relays, server, connections: new Map() };
  listeners.set(ctx, listener);
  return listener;
}

/** Brings each relay's `problem` up to date. A folder that takes longer to reach reads `connecting`. */
export async function checkRelays(ctx: FeatureContext): Promise<void> {
  const listener = listeners.get(ctx);
  if (listener === undefined) return;
  const relays = listener.relays.values();
  const checkNext = async (): Promise<void> => {
    for (const relay of relays) await relay.check();
  };
  listener.checking ??= Promise.all(Array.from({ length: CHECK.parallel }, checkNext)).finally(() => {
    listener.checking = undefined;
  });
  await Promise.race([listener.checking, delay(CHECK.waitMs, undefined, { ref: false })]);
}

export class Relay {
  readonly #folder: Folder;
  readonly #deps: RelayDeps;
  readonly #listener: Listener;
  readonly #stopping = new AbortController();
  #mounting: Promise<void> | undefined;
  #mountProblem: string | undefined = 'connecting';
  /** The source that the last attempt has opened, or why it has failed. */
  #observed: Located | string = 'connecting';
  #outage: { readonly since: number; readonly lastAt: number } | undefined;

  constructor(folder: Folder, deps: RelayDeps) {
    this.#folder = folder;
    this.#deps = deps;
    this.#listener = listeners.get(deps.ctx) ?? listen(deps.ctx);
    this.#listener.relays.set(folder.directory, this);
    this.#mounting = this.#mount();
  }

  /** Why the folder gives errors. Undefined if it has been opened where its files are now. */
  get problem(): string | undefined {
    const observed = this.#mountProblem ?? this.#observed;
    if (typeof observed === 'string') return observed;
    try {
      this.#expectCurrent(observed);
      return undefined;
    } catch (error) {
      return toTaskOrgError(error).message;
    }
  }

  stop(): void {
    const { relays, server } = this.#listener;
    this.#stopping.abort();
    if (relays.get(this.#folder.directory) !== this) return;
    relays.delete(this.#folder.directory);
    if (relays.size > 0) return;
    server.close();
    listeners.delete(this.#deps.ctx);
  }

  /** Opens the folder once, unless that has succeeded with its present source. */
  async check(): Promise<void> {
    await this.#mounting;
    if (this.problem === undefined || this.#mountProblem !== undefined) return;
    await this.#connect(undefined, AbortSignal.timeout(CONNECT_MS)).catch(() => {});
  }

  /** Resolves when the mount's socket is no longer needed. Never rejects. */
  async answer({ deletion }: MountQuestion, socket: Socket): Promise<void> {
    if (deletion !== undefined) return await this.#deps.beforeDeletion(deletion);
    const left = new AbortController();
    socket.once('close', () => left.abort());
    for (let isFirst = true; !left.signal.aborted && !this.#stopping.signal.aborted; isFirst = false) {
      const error = await this.#connect(socket, left.signal).then(() => undefined, toTaskOrgError);
      if (error === undefined || !this.#mayWaitAfter(error)) return;
      if (isFirst) sendJson(socket, { type: 'waiting' } satisfies MountAnswer);
      await delay(RETRY_MS);
    }
  }

  async #mount(): Promise<void> {
    if (this.#stopping.signal.aborted) return;
    try {
      await this.#deps.expectMounted();
      this.#mountProblem = undefined;
    } catch (error) {
      this.#mountProblem = toTaskOrgError(error).message;
      setTimeout(() => void this.#mount(), REMOUNT_MS).unref();
    }
  }

  /** Once an outage has lasted `CONNECT_MS`, further requests fail at once. Otherwise a walk would wait anew for each file. */
  #mayWaitAfter({ code }: TaskOrgError): boolean {
    const now = performance.now();
    const since = this.#outage && now - this.#outage.lastAt < OUTAGE_GAP_MS ? this.#outage.since : now;
    this.#outage = { since, lastAt: now };
    return now - since < CONNECT_MS && code !== 'refused' && code !== 'invalid_input';
  }

  #expectCurrent(located: Located): void {
    this.#deps.expectAllowed();
    located.expectCurrent();
  }

  /** Rejects if the mount cannot be connected, and resolves when its connection has ended. Without a mount, it only gets an offer. */
  async #connect(mount: Socket | undefined, left: AbortSignal): Promise<void> {
    try {
      this.#deps.expectAllowed();
      await this.#connectTo(await locateSource(this.#deps.api, this.#deps.sources, this.#folder), mount, left);
    } catch (error) {
      const problem = toTaskOrgError(error).message;
      if (left.aborted) throw error;
      if (problem !== this.#observed)
        this.#deps.ctx.log.info({ directory: this.#folder.directory, problem }, 'live folder is not connected');
      this.#observed = problem;
      throw error;
    }
  }

  async #connectTo(located: Located, mount: Socket | undefined, left: AbortSignal): Promise<void> {
    const { api, ctx } = this.#deps;
    const { connections } = this.#listener;
    const { node } = located;
    const isLocal = node === api.driver.peer.self;
    if (!isLocal && (connections.get(node) ?? 0) >= MAX_CONNECTIONS)
      throw new TaskOrgError('busy', `${MAX_CONNECTIONS} folders of the same machine are in use`);
    const ending = new AbortController();
    const signal = AbortSignal.any([this.#stopping.signal, ending.signal, left]);
    const watch = setInterval(() => {
      try {
        this.#expectCurrent(located);
      } catch (error) {
        ending.abort(error);
      }
    }, WATCH_MS);
    connections.set(node, (connections.get(node) ?? 0) + 1);
    try {
      const stream = await api.openStream(node, METHOD_SERVE, encodeCbor(located.request), signal);
      const abort = (): void => stream.abort(toTaskOrgError(signal.reason));
      if (signal.aborted) abort();
      else signal.addEventListener('abort', abort, { once: true });
      const messages = messagesOf(stream.source);
      const offer = readMessage((await messages.next()).value ?? new Uint8Array(), checkOffer, 'an offer of a folder');
      if (mount && isLocal) attachLocally(mount, offer);
      else if (mount) attach(mount, offer, (await ctx.fast.connect(node)) ?? (await ctx.fast.openStream(node)));
      this.#observed = located;
      this.#outage = undefined;
      // The mount asks again if it needs to, and that attempt finds out why this connection has ended.
      if (mount) await messages.next().catch(() => {});
    } finally {
      connections.set(node, (connections.get(node) ?? 1) - 1);
      clearInterval(watch);
      ending.abort();
    }
  }
}

function attachLocally(socket: Socket, offer: Offer): void {
  sendJson(socket, { type: 'local' } satisfies MountAnswer);
  // The socket closes in this process when it is passed on, which does not mean that the mount has left.
  connectLocally(offer, socket.removeAllListeners('close'));
}

/** The mount dials an address itself. On any other route, the agent copies the encrypted bytes. */
function attach(socket: Socket, { identity, key }: Offer, route: TcpAddress | Duplex): void {
  const answer = { type: 'remote', identity, key } satisfies MountAnswer;
  sendJson(socket, route instanceof Duplex ? answer : { ...answer, address: route });
  if (route instanceof Duplex) pipeline(socket, route, socket, () => route.destroy());
  else socket.resume();
}

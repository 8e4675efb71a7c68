import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import { Type } from 'typebox';
import { backoffMs } from '#model/backoff.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { checker, Whole } from '#model/record-schemas.ts';
import type { Clock } from '#ports/clock.ts';
import type { TcpAddress } from '#ports/fast-route.ts';
import type { Log } from '#ports/log.ts';
import type { StreamServer, Transport } from '#ports/transport.ts';
import type { FeatureService } from '../feature-service.ts';
import { type FastListen, FastPort, type OnConnection } from './fast-port.ts';
import { encodeTicket, TICKET_BYTES } from './greeting.ts';
import { duplexOf } from './hand-over.ts';

/** Answers with an invitation to probe the fast port. */
const METHOD_INVITE = 'fast.invite';
/** Carries an invitation, which the receiver dials. The answer is one byte: 1 if it has connected. */
const METHOD_DIAL = 'fast.dial';
const METHOD_STREAM = 'fast.stream';

/** It covers one lost SYN. */
const DIAL_MS = 1500;
const ASK_MS = 5000;
/** The other direction is tried too once a probe takes this long, so that two blocked ports cost one timeout. */
const HEAD_START_MS = 250;
const RECHECK = { firstMs: 5000, longestMs: 60_000 };
/** With one member. The transport's remaining streams are left to logs, snapshots and chunks. */
const MAX_STREAMS = 24;
const EMPTY = new Uint8Array(0);

const Invitation = checker(
  Type.Object({ port: Whole(1, 65_535), ticket: Type.String({ pattern: `^[0-9a-f]{${2 * TICKET_BYTES}}$` }) }),
);
export const readInvitation = (bytes: Uint8Array): { readonly port: number; readonly ticket: string } =>
  readMessage(bytes, Invitation, 'an invitation to the fast port', 1024);

/** `outbound`: we dial its fast port. `inbound`: it dials ours. The others go through the agents' transport. */
export type FastPath = 'outbound' | 'inbound' | 'stream' | 'relayed';

interface Known {
  readonly path: FastPath;
  /** The member's address at that time. */
  readonly host: string | undefined;
  /** Consecutive checks with this result. */
  readonly checks: number;
  recheckAt: number;
}

interface Dependencies {
  readonly transport: Pick<Transport, 'request' | 'openStream' | 'hostOf' | 'connected'>;
  readonly listen: FastListen | undefined;
  readonly clock: Pick<Clock, 'mono'>;
  readonly log: Log;
}

/** Connections for bulk data between members, on the fastest path that works. See README.md. */
export class FastConnections implements FeatureService {
  readonly #deps: Dependencies;
  readonly #port: FastPort;
  readonly #known = new Map<NodeId, Known>();
  /** The member of each stream that is open, in either direction. */
  readonly #streams = new Map<Duplex, NodeId>();
  readonly #stopping = new AbortController();

  constructor(deps: Dependencies) {
    const { transport, listen } = deps;
    this.#deps = deps;
    this.#port = new FastPort(listen, (host) => transport.connected().some((id) => transport.hostOf(id) === host));
  }

  /** The path that this machine last found for its own connections to a member. Undefined if it has needed none. */
  fastPathOf(member: NodeId): FastPath | undefined {
    return this.#known.get(member)?.path;
  }

  /** Passes on connections whose TLS handshake names `identity`, until `signal` aborts. Returns the port. Throws unreachable. */
  async expect(identity: string, onConnection: OnConnection, signal?: AbortSignal): Promise<{ readonly port: number }> {
    const { port } = await this.#port.open();
    if (!signal?.aborted) this.#port.expect(identity, onConnection, signal);
    return { port };
  }

  /**
   * An address to dial, or a connection that the member has dialled. Undefined if neither works: use `openStream`, or a stream of the
   * feature's own. Throws if the member does not answer.
   */
  async connect(member: NodeId): Promise<TcpAddress | Duplex | undefined> {
    const host = this.#deps.transport.hostOf(member);
    const known = this.#known.get(member);
    if (host === undefined || known?.host !== host || known.path === 'outbound') return await this.#check(member);
    this.#recheck(member);
    if (known.path !== 'inbound') return undefined;
    const socket = await this.#askToDial(member);
    if (socket === undefined) this.#note(member, host, 'stream');
    return socket;
  }

  /** Like a connection to the member's fast port, but through the agents. It is closed when a faster path appears. */
  async openStream(member: NodeId): Promise<Duplex> {
    if ([...this.#streams.values()].filter((other) => other === member).length >= MAX_STREAMS)
      throw new TaskOrgError('busy', `${MAX_STREAMS} connections go through the agents already; open the fast port`);
    const path = this.fastPathOf(member);
    const stream = duplexOf(await this.#deps.transport.openStream(member, METHOD_STREAM, EMPTY, this.#stopping.signal));
    this.#count(stream, member);
    const timer = setInterval(() => {
      if (this.fastPathOf(member) === path || this.fastPathOf(member) === 'relayed') this.#recheck(member);
      else stream.destroy();
    }, RECHECK.firstMs).unref();
    return stream.once('close', () => clearInterval(timer));
  }

  onRequest(method: string, payload: Uint8Array, _signal: AbortSignal, from: NodeId): Promise<Uint8Array> | undefined {
    if (method === METHOD_INVITE) return this.#invite((socket) => socket.end(Buffer.of(1), () => socket.destroy()));
    return method === METHOD_DIAL ? this.#dialBack(from, payload) : undefined;
  }

  readonly onStream: StreamServer = (from, method, _payload, stream, signal) => {
    if (method !== METHOD_STREAM) return undefined;
    const duplex = duplexOf(stream);
    signal.addEventListener('abort', () => duplex.destroy());
    this.#count(duplex, from);
    this.#port.admit(duplex, from);
    return new Promise((resolve) => duplex.once('close', resolve));
  };

  stop(): void {
    this.#stopping.abort();
    this.#port.close();
  }

  #count(stream: Duplex, member: NodeId): void {
    this.#streams.set(stream, member);
    stream.once('close', () => this.#streams.delete(stream));
  }

  async #check(member: NodeId): Promise<TcpAddress | Duplex | undefined> {
    const { transport } = this.#deps;
    // Beyond the full mesh, a member's address is known only once a request has dialled it.
    if (!transport.connected().includes(member))
      await transport.request(member, METHOD_INVITE, EMPTY, { timeoutMs: ASK_MS });
    const host = transport.hostOf(member);
    if (host === undefined) {
      if (!transport.connected().includes(member))
        throw new TaskOrgError('unreachable', 'no connection to the peer', { retryable: true });
      this.#note(member, host, 'relayed');
      return undefined;
    }
    const { port, ticket } = readInvitation(
      await transport.request(member, METHOD_INVITE, EMPTY, { timeoutMs: ASK_MS }),
    );
    const probing = probe({ host, port }, ticket);
    const inbound = (await Promise.race([probing, delay(HEAD_START_MS)])) ? undefined : this.#askToDial(member);
    inbound?.catch(() => {});
    if (await probing) {
      inbound?.then((socket) => socket?.destroy()).catch(() => {});
      this.#note(member, host, 'outbound');
      return { host, port };
    }
    const socket = await inbound;
    this.#note(member, host, socket === undefined ? 'stream' : 'inbound');
    return socket;
  }

  /** In the background, so that no connection waits for a blocked port again. */
  #recheck(member: NodeId): void {
    const known = this.#known.get(member);
    const now = this.#deps.clock.mono();
    if (known === undefined || now < known.recheckAt) return;
    known.recheckAt = now + RECHECK.longestMs;
    this.#check(member)
      .then((found) => found !== undefined && 'destroy' in found && found.destroy())
      .catch(() => {});
  }

  #note(member: NodeId, host: string | undefined, path: FastPath): void {
    const before = this.#known.get(member);
    const checks = before?.path === path ? before.checks + 1 : 0;
    const waitMs = path === 'relayed' ? 0 : backoffMs(RECHECK.firstMs, RECHECK.longestMs, checks);
    this.#known.set(member, { path, host, checks, recheckAt: this.#deps.clock.mono() + waitMs });
    if (path !== (before?.path ?? 'outbound'))
      this.#deps.log.info({ peer: member, path }, 'bulk data takes another path');
  }

  async #invite(onConnection: OnConnection): Promise<Uint8Array> {
    const { port } = await this.#port.open();
    return encodeCbor({ port, ticket: this.#port.issueTicket(onConnection) });
  }

  async #askToDial(member: NodeId): Promise<Duplex | undefined> {
    const arrived = Promise.withResolvers<Duplex | undefined>();
    const invitation = await this.#invite(arrived.resolve).catch(() => undefined);
    if (invitation === undefined) return undefined;
    let socket: Duplex | undefined;
    try {
      const [isConnected] = await this.#deps.transport.request(member, METHOD_DIAL, invitation, { timeoutMs: ASK_MS });
      if (isConnected === 1) socket = await Promise.race([arrived.promise, delay(DIAL_MS, undefined, { ref: false })]);
      return socket;
    } finally {
      if (socket === undefined) void arrived.promise.then((late) => late?.destroy());
    }
  }

  /** Dials only the address from which the member is connected. */
  async #dialBack(member: NodeId, payload: Uint8Array): Promise<Uint8Array> {
    const { port, ticket } = readInvitation(payload);
    const host = this.#deps.transport.hostOf(member);
    const socket = host === undefined ? undefined : await dialWithTicket({ host, port }, ticket, 'connect');
    if (socket !== undefined) this.#port.admit(socket, member);
    return Uint8Array.of(socket === undefined ? 0 : 1);
  }
}

/** Undefined unless `event` follows in time. */
async function dialWithTicket(
  to: TcpAddress,
  ticket: string,
  event: 'connect' | 'readable',
): Promise<Socket | undefined> {
  const socket = connect({ ...to, noDelay: true }).on('error', () => {});
  socket.write(encodeTicket(ticket));
  return await once(socket, event, { signal: AbortSignal.timeout(DIAL_MS) }).then(
    () => socket,
    () => void socket.destroy(),
  );
}

/** Whether the address is the port that issued the ticket. Behind NAT, it may be forwarded to another machine. */
async function probe(to: TcpAddress, ticket: string): Promise<boolean> {
  const socket = await dialWithTicket(to, ticket, 'readable');
  const answer: Buffer | null | undefined = socket?.read();
  socket?.destroy();
  return answer?.length === 1 && answer[0] === 1;
}

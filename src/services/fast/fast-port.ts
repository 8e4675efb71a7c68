import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { TaskOrgError } from '#model/errors.ts';
import { setNewest } from '#model/set-newest.ts';
import { readGreeting, TICKET_BYTES } from './greeting.ts';

export const PORT_LIMITS = {
  /** For a connection's greeting, and for the use of a ticket. */
  greetingMs: 5000,
  /** Connections that have not greeted yet, from each member's address and from all other addresses together. The oldest gives way. */
  pending: 64,
  /** From all addresses that no connected member has. */
  strangersPerSecond: 20,
  /** Tickets, and identities. The oldest gives way. */
  expected: 4096,
} as const;

const FAST_OFFSET = 1;
const STRANGERS = '';

export interface FastListen {
  /** Undefined: all addresses, IPv4 and IPv6. */
  readonly host: string | undefined;
  /** The agent's own port. */
  readonly port: number;
}

/** That of the agent's first multiaddr. Undefined if the agent does not listen. */
export function fastListen(listen: readonly string[]): FastListen | undefined {
  const hosts = listen.map((address) => /^\/ip[46]\/([^/]+)\/tcp\/(\d+)/.exec(address) ?? []);
  const [, host, port] = hosts[0] ?? [];
  if (host === undefined) return undefined;
  const isEverywhere = hosts.some(([, one]) => one === '::') && hosts.some(([, one]) => one === '0.0.0.0');
  return { host: isEverywhere ? undefined : host, port: Number(port) };
}

/** Gets a paused connection. A ClientHello is still to be read from it. */
export type OnConnection = (socket: Duplex) => void;

/** Listens on demand, and passes each connection to whoever expects its greeting. It never answers any other. */
export class FastPort {
  readonly #listen: FastListen | undefined;
  readonly #isMemberHost: (host: string) => boolean;
  readonly #expected = { ticket: new Map<string, OnConnection>(), identity: new Map<string, OnConnection>() };
  #server: Promise<Server> | undefined;
  /** By origin, oldest first. */
  readonly #pending = new Map<string, Set<Duplex>>();
  #strangers = { second: 0, count: 0 };

  constructor(listen: FastListen | undefined, isMemberHost: (host: string) => boolean) {
    this.#listen = listen;
    this.#isMemberHost = isMemberHost;
  }

  /** Listens on the port after the agent's, or on any free one if that is taken. Throws unreachable. */
  async open(): Promise<AddressInfo> {
    const listen = this.#listen;
    if (listen === undefined) throw new TaskOrgError('unreachable', 'this machine has no address to listen on');
    this.#server ??= this.#bind(listen.host, listen.port && listen.port + FAST_OFFSET).catch(() =>
      this.#bind(listen.host, 0),
    );
    try {
      return (await this.#server).address() as AddressInfo;
    } catch (cause) {
      this.#unbind();
      throw new TaskOrgError('unreachable', 'cannot listen on the fast port', { cause });
    }
  }

  /** Until `signal` aborts, or the identity is expected by another. */
  expect(identity: string, onConnection: OnConnection, signal?: AbortSignal): void {
    const expected = this.#expected.identity;
    setNewest(expected, identity, onConnection, PORT_LIMITS.expected);
    signal?.addEventListener('abort', () => expected.get(identity) === onConnection && expected.delete(identity));
  }

  /** A ticket admits one connection. */
  issueTicket(onConnection: OnConnection): string {
    const ticket = randomBytes(TICKET_BYTES).toString('hex');
    setNewest(this.#expected.ticket, ticket, onConnection, PORT_LIMITS.expected);
    setTimeout(() => this.#expected.ticket.delete(ticket), PORT_LIMITS.greetingMs).unref();
    return ticket;
  }

  /** Waits for the greeting. Connections of the same `origin` share one limit. */
  admit(socket: Duplex, origin: string): void {
    const pending = this.#pending.get(origin) ?? new Set();
    this.#pending.set(origin, pending.add(socket));
    const timer = setTimeout(() => socket.destroy(), PORT_LIMITS.greetingMs).unref();
    const leave = (): void => {
      clearTimeout(timer);
      socket.off('data', onData).off('close', leave);
      if (pending.delete(socket) && pending.size === 0) this.#pending.delete(origin);
    };
    let bytes = Buffer.alloc(0);
    const onData = (more: Buffer): void => {
      bytes = Buffer.concat([bytes, more]);
      const greeting = readGreeting(bytes);
      if (greeting.kind === 'incomplete') return;
      leave();
      const onConnection = greeting.kind === 'invalid' ? undefined : this.#expected[greeting.kind].get(greeting.name);
      if (onConnection === undefined) return void socket.destroy();
      socket.pause();
      if (greeting.kind === 'ticket') this.#expected.ticket.delete(greeting.name);
      else socket.unshift(bytes);
      onConnection(socket);
    };
    socket.on('data', onData).on('close', leave);
    const [oldest] = pending;
    if (pending.size > PORT_LIMITS.pending && oldest !== undefined) pending.delete(oldest.destroy());
  }

  close(): void {
    this.#unbind();
    for (const pending of this.#pending.values()) for (const socket of pending) socket.destroy();
  }

  async #bind(host: string | undefined, port: number): Promise<Server> {
    const server = createServer((socket) => this.#onAccepted(socket.on('error', () => {})));
    await once(server.listen({ host, port }), 'listening');
    // Later errors affect a single connection.
    return server.on('error', () => {}).unref();
  }

  #unbind(): void {
    this.#server?.then((server) => server.close()).catch(() => {});
    this.#server = undefined;
  }

  /** A member's address has no limit on its rate, which a stranger behind the same NAT could use up. */
  #onAccepted(socket: Socket): void {
    const host = socket.remoteAddress?.replace(/^::ffff:(?=\d+\.)/, '');
    const origin = host !== undefined && this.#isMemberHost(host) ? host : STRANGERS;
    const second = Math.floor(performance.now() / 1000);
    if (second !== this.#strangers.second) this.#strangers = { second, count: 0 };
    if (origin === STRANGERS && ++this.#strangers.count > PORT_LIMITS.strangersPerSecond) socket.destroy();
    else this.admit(socket, origin);
  }
}

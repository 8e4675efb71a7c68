import { createSocket, type RemoteInfo } from 'node:dgram';
import { isIPv6 } from 'node:net';
import { networkInterfaces } from 'node:os';
import type { Answer } from 'dns-packet';
import multicastDns from 'multicast-dns';

// One service name on mDNS (RFC 6762), for peer discovery and for pairing. Each interface gets its own socket per IP version,
// because a shared one sends only through the default route's interface.

/** RFC 6762, section 6: a record is multicast at most once a second, however many ask. */
const ANSWER_GAP_MS = 1_000;

export interface MdnsSocket {
  readonly mdns: multicastDns.MulticastDNS;
  close(): Promise<void>;
}

/** The name of the interface with this address, and all its addresses of that IP version. */
export function interfaceOf(address: string): { readonly name: string; readonly addresses: string[] } {
  for (const [name, entries = []] of Object.entries(networkInterfaces())) {
    const addresses = entries.map((entry) => entry.address).filter((other) => isIPv6(other) === isIPv6(address));
    if (addresses.includes(address)) return { name, addresses };
  }
  return { name: '', addresses: [] };
}

function socketOptions(address: string): multicastDns.Options {
  if (!isIPv6(address)) return { interface: address, bind: '0.0.0.0' };
  const socket = createSocket({ type: 'udp6', reuseAddr: true, ipv6Only: true });
  return { socket, type: 'udp6', ip: 'ff02::fb', interface: `::%${interfaceOf(address).name}`, bind: '::' };
}

export function openMdnsSocket(
  address: string,
  onResponse: (packet: multicastDns.ResponsePacket, from: RemoteInfo) => void,
  port?: number,
): MdnsSocket {
  const mdns = multicastDns({ ...socketOptions(address), ...(port === undefined ? {} : { port }) });
  mdns.on('response', onResponse);
  return { mdns, close: () => new Promise((resolve) => mdns.destroy(resolve)) };
}

export interface MdnsServiceOptions {
  readonly name: string;
  open(address: string): MdnsSocket;
  /** What to answer on this interface; empty for no answer. */
  records(address: string): Answer[];
  /** Answers that may be sent without the gap between them. */
  readonly burst: number;
  delayMs?(): number;
  /** Called for each query for `name`. False: it gets no answer. */
  onQuery?(packet: multicastDns.QueryPacket): boolean;
}

interface Interface {
  readonly address: string;
  readonly socket: MdnsSocket;
  /** When the whole burst is available again. */
  refilledAt: number;
  timer?: NodeJS.Timeout | undefined;
}

export class MdnsService {
  readonly #options: MdnsServiceOptions;
  readonly #interfaces = new Map<string, Interface>();

  constructor(options: MdnsServiceOptions) {
    this.#options = options;
  }

  get addresses(): string[] {
    return [...this.#interfaces.keys()];
  }

  /** Opens the missing sockets, including those that failed since the last call. Resolves when all others are closed. */
  async useInterfaces(addresses: readonly string[]): Promise<void> {
    const unused = [...this.#interfaces.values()].filter(({ address }) => !addresses.includes(address));
    const closing = unused.map((entry) => this.#close(entry));
    for (const address of addresses) if (!this.#interfaces.has(address)) this.#open(address);
    await Promise.all(closing);
  }

  query(knownAnswers: Answer[] = [], addresses = this.addresses): void {
    const questions = [{ name: this.#options.name, type: 'PTR' as const }];
    for (const address of addresses)
      this.#interfaces.get(address)?.socket.mdns.query({ questions, answers: knownAnswers });
  }

  /** An answer over the rate limit is delayed, not dropped, and serves all queries that arrive meanwhile. */
  answer(address: string): void {
    const entry = this.#interfaces.get(address);
    if (entry === undefined || entry.timer) return;
    const { records, burst, delayMs } = this.#options;
    const send = (): void => {
      entry.timer = undefined;
      const answers = records(address);
      if (answers.length === 0) return;
      entry.refilledAt = Math.max(entry.refilledAt, performance.now()) + ANSWER_GAP_MS;
      entry.socket.mdns.respond(answers);
    };
    const waitMs = Math.max(delayMs?.() ?? 0, entry.refilledAt - (burst - 1) * ANSWER_GAP_MS - performance.now());
    if (waitMs > 0) entry.timer = setTimeout(send, waitMs).unref();
    else send();
  }

  #open(address: string): void {
    const { name, open, onQuery } = this.#options;
    const entry: Interface = { address, socket: open(address), refilledAt: 0 };
    this.#interfaces.set(address, entry);
    entry.socket.mdns.on('error', () => void this.#close(entry));
    entry.socket.mdns.on('query', (packet) => {
      if (packet.questions?.some((question) => question.name === name) && onQuery?.(packet) !== false)
        this.answer(address);
    });
  }

  async #close(entry: Interface): Promise<void> {
    if (this.#interfaces.get(entry.address) !== entry) return;
    this.#interfaces.delete(entry.address);
    clearTimeout(entry.timer);
    await entry.socket.close().catch(() => {});
  }
}

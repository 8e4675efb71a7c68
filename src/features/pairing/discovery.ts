import { setTimeout as sleep } from 'node:timers/promises';
import type { Answer } from 'dns-packet';
import multicastDns from 'multicast-dns';
import type { Announcement, Neighbour } from './core.ts';

// Finds peers of any cluster over mDNS (RFC 6762). Nothing is sent unless somebody asks.

const SERVICE = '_task-org._tcp.local';
const QUERIES = 3;
const QUERY_GAP_MS = 500;
/** RFC 6762, section 6. */
const ANSWER_GAP_MS = 1000;
const TTL_S = 10;
const MAX_NEIGHBOURS = 1024;

export function encodeAnnouncement(announcement: Announcement): Answer[] {
  const name = `${announcement.id}.${SERVICE}`;
  const data = Object.entries(announcement).map(([key, value]) => `${key}=${value}`);
  return [
    { name: SERVICE, type: 'PTR', ttl: TTL_S, data: name },
    { name, type: 'TXT', ttl: TTL_S, data },
  ];
}

export function decodeAnnouncement(records: readonly Answer[]): Announcement | undefined {
  const record = records.find(({ type, name }) => type === 'TXT' && name.endsWith(`.${SERVICE}`));
  if (record?.type !== 'TXT') return undefined;
  const pairs = [record.data].flat().map((text) => /^(\w+)=([\w.+-]{1,64})$/.exec(String(text)));
  const field = (key: keyof Announcement): string => pairs.find((pair) => pair?.[1] === key)?.[2] ?? '';
  const required = { id: field('id'), name: field('name'), version: field('version'), clusterId: field('clusterId') };
  const port = Number(field('port'));
  if (Object.values(required).includes('') || !Number.isInteger(port) || port < 0 || port > 65_535) return undefined;
  return { ...required, port, pending: field('pending') === 'true', keyId: field('keyId') };
}

export class Discovery {
  readonly #self: string;
  readonly #announce: () => Announcement | undefined;
  readonly #sockets = new Map<string, multicastDns.MulticastDNS>();
  readonly #heard = new Map<string, Neighbour>();
  #browsing: Promise<Neighbour[]> | undefined;
  #answerTimer: NodeJS.Timeout | undefined;
  #answeredAt = Number.NEGATIVE_INFINITY;

  constructor(self: string, announce: () => Announcement | undefined) {
    this.#self = self;
    this.#announce = announce;
  }

  /** Keeps one socket for each IPv4 address, and closes the others. */
  useInterfaces(addresses: readonly string[]): void {
    for (const address of this.#sockets.keys()) if (!addresses.includes(address)) this.#close(address);
    for (const address of addresses.filter((one) => !this.#sockets.has(one))) {
      const socket = multicastDns({ interface: address, bind: '0.0.0.0' });
      this.#sockets.set(address, socket);
      socket.on('error', () => this.#close(address));
      socket.on('query', ({ questions = [] }) => {
        if (questions.some(({ name }) => name === SERVICE)) this.#answerSoon();
      });
      socket.on('response', ({ answers = [] }, from) => {
        const found = this.#browsing && this.#heard.size < MAX_NEIGHBOURS && decodeAnnouncement(answers);
        if (found && found.id !== this.#self) this.#heard.set(found.id, { ...found, address: from.address });
      });
    }
  }

  /** Everybody who answers within 1.5 s. Concurrent callers share one search. */
  browse(): Promise<Neighbour[]> {
    this.#browsing ??= (async () => {
      this.#heard.clear();
      for (let i = 0; i < QUERIES; i++) {
        for (const socket of this.#sockets.values()) socket.query(SERVICE, 'PTR');
        await sleep(QUERY_GAP_MS);
      }
      this.#browsing = undefined;
      return [...this.#heard.values()].sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
    })();
    return this.#browsing;
  }

  #answerSoon(): void {
    const delayMs = Math.max(20 + 100 * Math.random(), this.#answeredAt + ANSWER_GAP_MS - performance.now());
    this.#answerTimer ??= setTimeout(() => {
      this.#answerTimer = undefined;
      this.#answeredAt = performance.now();
      const announcement = this.#announce();
      if (announcement) for (const socket of this.#sockets.values()) socket.respond(encodeAnnouncement(announcement));
    }, delayMs).unref();
  }

  #close(address: string): void {
    this.#sockets.get(address)?.destroy();
    this.#sockets.delete(address);
  }
}

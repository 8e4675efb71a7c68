import type { Connection } from '@libp2p/interface';
import type { NodeId } from '#model/ids.ts';
import { abortConnection } from './abort-connection.ts';
import { isLocal } from './connection-path.ts';
import type { Counters } from './counters.ts';
import type { PeerLinks } from './links.ts';

// Beyond a LAN, a transfer fills a connection's buffers with seconds of data, behind which heartbeats and leases would wait. So transfers
// get a second connection along the same path. It is opened on first use, by the end that dialled the first, and closed with that.

/** Asks the end that dialled the link to dial again. */
export const DIAL_BULK_METHOD = 'link.dial-bulk';
const OPEN_MS = 5_000;
/** After a failure, transfers share the link's connection for this long. */
const RETRY_MS = 30_000;

interface Entry {
  /** Resolves with undefined after a failure. */
  readonly ready: PromiseWithResolvers<Connection | undefined>;
  connection?: Connection;
  timer?: NodeJS.Timeout;
}

export class BulkConnections {
  readonly #links: PeerLinks;
  readonly #dialAgain: (link: Connection, signal: AbortSignal) => Promise<Connection>;
  readonly #counters: Counters;
  readonly #entries = new Map<NodeId, Entry>();
  readonly #marked = new WeakSet<Connection>();

  constructor(
    links: PeerLinks,
    dialAgain: (link: Connection, signal: AbortSignal) => Promise<Connection>,
    counters: Counters,
  ) {
    this.#links = links;
    this.#dialAgain = dialAgain;
    this.#counters = counters;
  }

  has(connection: Connection): boolean {
    return this.#marked.has(connection);
  }

  /** The connection for a transfer with this peer; undefined if it is not connected. */
  async forTransfer(peer: NodeId): Promise<Connection | undefined> {
    const link = this.#links.connection(peer);
    return link && isLocal(link) ? link : this.open(peer);
  }

  /** The second connection, or the link's if there can be none. */
  async open(peer: NodeId): Promise<Connection | undefined> {
    const link = this.#links.connection(peer);
    if (!link || !this.#links.helloOf(peer)) return link;
    const entry = this.#entries.get(peer) ?? this.#start(peer, link);
    return (await entry.ready.promise) ?? this.#links.connection(peer);
  }

  async answerDial(peer: NodeId): Promise<Uint8Array> {
    if (this.#links.connection(peer)?.direction === 'outbound') {
      // The other end has none, whatever this end believes.
      if (this.#entries.get(peer)?.connection) this.close(peer);
      await this.open(peer);
    }
    return new Uint8Array(0);
  }

  onAdmitted(connection: Connection, peer: NodeId): void {
    if (!this.#links.connection(peer)) return abortConnection(connection, 'no link to go with it');
    const waiting = this.#entries.get(peer);
    const ready = Promise.withResolvers<Connection | undefined>();
    for (const one of [ready, waiting?.ready]) one?.resolve(connection);
    this.close(peer);
    this.#marked.add(connection);
    this.#entries.set(peer, { ready, connection });
    this.#counters.add('bulk_connections');
  }

  onGone(connection: Connection, peer: NodeId): void {
    if (this.#entries.get(peer)?.connection === connection) this.close(peer);
  }

  close(peer: NodeId): void {
    const entry = this.#entries.get(peer);
    this.#entries.delete(peer);
    clearTimeout(entry?.timer);
    entry?.ready.resolve(undefined);
    if (entry?.connection) abortConnection(entry.connection, 'replaced, or its link is down');
  }

  #start(peer: NodeId, link: Connection): Entry {
    const entry: Entry = { ready: Promise.withResolvers() };
    this.#entries.set(peer, entry);
    const dialling = new AbortController();
    const fail = (): void => {
      if (this.#entries.get(peer) !== entry) return;
      this.#counters.add('bulk_connections_failed');
      entry.ready.resolve(undefined);
      clearTimeout(entry.timer);
      entry.timer = setTimeout(() => this.close(peer), RETRY_MS).unref();
    };
    entry.timer = setTimeout(() => dialling.abort(), OPEN_MS).unref();
    dialling.signal.addEventListener('abort', fail);
    if (link.direction === 'inbound')
      this.#links.get(peer)?.request(DIAL_BULK_METHOD, new Uint8Array(0), { timeoutMs: OPEN_MS }).catch(fail);
    // Marked a round trip before admission says what the connection is for.
    else this.#dialAgain(link, dialling.signal).then((connection) => this.#marked.add(connection), fail);
    return entry;
  }
}

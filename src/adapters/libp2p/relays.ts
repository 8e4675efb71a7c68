import type { Connection, Stream } from '@libp2p/interface';
import { TaskOrgError } from '#model/errors.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import type { BulkConnections } from './bulk-connections.ts';
import type { Circuits } from './circuits.ts';
import { isDirect, isLocal } from './connection-path.ts';
import type { Counters } from './counters.ts';
import type { PeerLinks } from './links.ts';
import type { BuiltNode } from './node.ts';
import { retransmitSteadily } from './steady-retransmission.ts';

// Two members that cannot dial each other connect through a third to which both are connected directly. Such a circuit is an ordinary
// connection, with its own encryption and admission: the relay passes on bytes that it cannot read.

export const HOP_PROTOCOL = '/libp2p/circuit/relay/0.2.0/hop';
export const STOP_PROTOCOL = '/libp2p/circuit/relay/0.2.0/stop';
/** Asks whether a member could relay to the peer whose id is the payload. */
export const REACHES_METHOD = 'link.reaches';
/** On one connection, in each direction. */
export const MAX_CIRCUITS = 96;
/** Asked at once, of the members beyond the LAN and of those within it. */
const CANDIDATES = { remote: 4, local: 2 } as const;
const PING_MS = 1_500;
const ASK_MS = 2_500;

export class Relays {
  readonly #links: PeerLinks;
  readonly #bulk: BulkConnections;
  readonly #counters: Counters;
  /** One for all who ask about a peer at the same time. */
  readonly #pings = new Map<NodeId, Promise<boolean>>();
  #node: BuiltNode | undefined;
  #circuits: Promise<Circuits> | undefined;

  constructor(links: PeerLinks, bulk: BulkConnections, counters: Counters) {
    this.#links = links;
    this.#bulk = bulk;
    this.#counters = counters;
  }

  /** `isRefused` aborts the stream of a connection that is not admitted. */
  async start(node: BuiltNode, isRefused: (stream: Stream, connection: Connection) => boolean): Promise<void> {
    this.#node = node;
    const handle = (protocol: string, serve: (circuits: Circuits, ...given: [Stream, Connection]) => Promise<void>) =>
      node.libp2p.handle(
        protocol,
        async (stream, connection) => {
          if (isRefused(stream, connection)) return;
          if (!isDirect(connection)) return stream.abort(new Error('a circuit cannot carry another'));
          await serve(await this.#load(), stream, this.#prepare(connection));
        },
        { maxInboundStreams: MAX_CIRCUITS, maxOutboundStreams: MAX_CIRCUITS },
      );
    await handle(HOP_PROTOCOL, (circuits, stream, from) => circuits.relay(stream, from, (to) => this.#carry(from, to)));
    await handle(STOP_PROTOCOL, (circuits, stream, carrier) => circuits.accept(stream, carrier));
  }

  /** The member that first confirms that it reaches `to`. */
  find(to: NodeId): Promise<NodeId | undefined> {
    const connections = this.#links
      .up()
      .flatMap((peer) => (peer === to ? [] : (this.#carrier(peer) ?? [])))
      .map((connection) => ({ connection, order: Math.random() }))
      .sort((a, b) => a.order - b.order)
      .map(({ connection }) => connection);
    const asked = [
      ...connections.filter((connection) => !isLocal(connection)).slice(0, CANDIDATES.remote),
      ...connections.filter(isLocal).slice(0, CANDIDATES.local),
    ].map(async (connection) => {
      const relay = nodeId(connection.remotePeer.toString());
      const answer = await this.#links.get(relay)?.request(REACHES_METHOD, Buffer.from(to), { timeoutMs: ASK_MS });
      if (answer?.[0] !== 1) throw new TaskOrgError('unreachable', `${relay} does not reach ${to}`);
      return relay;
    });
    return Promise.any(asked).catch(() => undefined);
  }

  /** The link to a machine that has lost power stays open for a while, so only an answer counts. */
  async answerReaches(payload: Uint8Array): Promise<Uint8Array> {
    const to = Buffer.from(payload).toString() as NodeId;
    const link = this.#carrier(to) && this.#links.get(to);
    if (!link) return Uint8Array.of(0);
    const ping = this.#pings.get(to) ?? link.ping(PING_MS).finally(() => this.#pings.delete(to));
    this.#pings.set(to, ping);
    return Uint8Array.of((await ping) ? 1 : 0);
  }

  /** A circuit for bulk data runs over the bulk connections of both its legs. */
  async dial(relay: NodeId, to: NodeId, purpose: 'link' | 'bulk', signal: AbortSignal): Promise<Connection> {
    const carrier = this.#carrier(relay) && (purpose === 'bulk' ? await this.#bulk.open(relay) : this.#carrier(relay));
    if (!carrier) throw new TaskOrgError('unreachable', `no direct connection to ${relay}`, { retryable: true });
    this.#counters.add('dials_relayed');
    return (await this.#load()).dial(this.#prepare(carrier), to, signal);
  }

  async #carry(from: Connection, to: NodeId): Promise<Connection | undefined> {
    const carrier = this.#carrier(to) && (this.#bulk.has(from) ? await this.#bulk.open(to) : this.#carrier(to));
    this.#counters.add(carrier ? 'circuits_relayed' : 'refused_circuit');
    return carrier && this.#prepare(carrier);
  }

  #carrier(peer: NodeId): Connection | undefined {
    const connection = this.#links.connection(peer);
    return connection && isDirect(connection) && this.#links.helloOf(peer) ? connection : undefined;
  }

  /** The relay cannot see whether a circuit carries leases. */
  #prepare(carrier: Connection): Connection {
    if (!this.#bulk.has(carrier)) retransmitSteadily(carrier);
    return carrier;
  }

  #load(): Promise<Circuits> {
    const components = this.#node?.components;
    if (!components) return Promise.reject(new TaskOrgError('unreachable', 'the transport is not running'));
    this.#circuits ??= import('./circuits.ts').then(({ createCircuits }) => createCircuits(components));
    return this.#circuits;
  }
}

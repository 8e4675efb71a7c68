import type { Connection, Stream, StreamHandler } from '@libp2p/interface';
import { peerIdFromPrivateKey, peerIdFromString } from '@libp2p/peer-id';
import type { KnownPeer } from '#core/peer/topology.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { Channel, Topic } from '#model/wire.ts';
import { SILENT_LOG, type Log } from '#ports/log.ts';
import type { ByteStream, Misconduct, PeerPath, RejectedPeer, Transport, TransportHandlers } from '#ports/transport.ts';
import { AddressBook } from './address-book.ts';
import type { AdmissionKey } from './admission.ts';
import { IdleLinks, SUSPEND_METHOD } from './idle-links.ts';
import { PreAuthLimits } from './pre-auth-limits.ts';
import { BulkServer, bulkProtocol, openBulk } from './bulk-server.ts';
import { RateLimiter } from './rate-limiter.ts';
import { Counters } from './counters.ts';
import { AdmissionGate, admissionProtocol, type Invitation } from './gate.ts';
import { GossipService } from './gossip.ts';
import { PeerLinks, rpcProtocol } from './links.ts';
import { listenAddresses } from './listen-addresses.ts';
import { type BuiltNode, createNode, STREAMS_PER_PROTOCOL, startNode } from './node.ts';
import { PeerFinder } from './peer-finder.ts';
import {
  type ClusterSecrets,
  deriveKeys,
  type Libp2pTransportDeps,
  type Libp2pTransportOptions,
  TRANSPORT_LIMITS,
  type TransportLimits,
} from './transport-options.ts';
import { MemberChecks } from './member-checks.ts';
import { isDirect } from './connection-path.ts';
import type { AddressDialer } from './dialer.ts';
import { MemberPaths } from './member-paths.ts';
import { resolvingNames } from './resolve-names.ts';

/** How long a connected peer has to answer when another process connects with its identity. */
const DUPLICATE_PROBE_MS = 2_000;

export function createLibp2pTransport(
  options: Libp2pTransportOptions,
  deps: Libp2pTransportDeps = {},
): Libp2pTransport {
  return new Libp2pTransport(options, deps);
}

export class Libp2pTransport implements Transport {
  readonly self: NodeId;
  readonly #options: Libp2pTransportOptions;
  readonly #limits: TransportLimits;
  readonly #log: Log;
  readonly #counters = new Counters();
  readonly #allowance = new PreAuthLimits(this.#counters);
  readonly #book = new AddressBook();
  readonly #conduct: RateLimiter;
  readonly #checks: MemberChecks;
  readonly #gate: AdmissionGate;
  readonly #links: PeerLinks;
  readonly #paths: MemberPaths;
  readonly #finder: PeerFinder;
  readonly #bulk: BulkServer;
  readonly #idle: IdleLinks;
  #keys: readonly AdmissionKey[];
  #node: BuiltNode | null = null;
  #gossip: GossipService | null = null;
  #handlers: TransportHandlers | null = null;
  #stopping = false;

  constructor(options: Libp2pTransportOptions, deps: Libp2pTransportDeps) {
    this.self = nodeId(peerIdFromPrivateKey(options.privateKey).toString());
    this.#options = options;
    this.#limits = { ...TRANSPORT_LIMITS, ...options.limits };
    this.#log = deps.log ?? SILENT_LOG;
    this.#keys = deriveKeys(options.secrets, options.clusterId);
    this.#conduct = new RateLimiter(
      {
        now: () => performance.now(),
        onBanned: (peer, misconduct) => this.#onBanned(peer, misconduct),
      },
      this.#counters,
      this.#log,
      options.budgets,
    );
    this.#checks = new MemberChecks((peer) => this.#links.get(peer)?.ping(DUPLICATE_PROBE_MS), this.#log);
    this.#gate = new AdmissionGate(
      { clusterId: options.clusterId, self: this.self, limits: this.#limits },
      {
        checks: this.#checks,
        onRejected: (error) => this.#guard(() => this.#handlers?.onRejected?.(error)),
        keys: () => this.#keys,
        isKnown: (peer) => this.#book.isKnown(peer),
        isBulk: (connection) => this.#paths.bulk.has(connection),
        onAdmitted: (connection, peer, isBulk) =>
          (isBulk ? this.#paths.bulk : this.#links).onAdmitted(connection, peer),
        memberList: () => this.#handlers?.memberList?.(),
        onStruck: (by) => this.#guard(() => this.#handlers?.onStruck?.(by)),
        onGone: (connection, peer) => this.#onGone(connection, peer),
        onJoinRequest: async (request, signal) => this.#started().onJoinRequest(request, signal),
        wallNow: deps.wallNow ?? Date.now,
      },
      this.#allowance,
      this.#conduct,
      this.#counters,
      this.#log,
    );
    this.#links = new PeerLinks(
      { self: this.self, clusterId: options.clusterId, limits: this.#limits },
      {
        onUp: (peer, connection, addresses) => this.#onUp(peer, connection, addresses),
        onDown: (peer) => this.#onDown(peer),
        onMessage: (from, channel, payload) => this.#guard(() => this.#handlers?.onMessage(from, channel, payload)),
        onRequest: async (from, method, payload, signal) => {
          const handlers = this.#started();
          if (method === SUSPEND_METHOD) return this.#idle.answer(from);
          return this.#paths.answer(from, method, payload) ?? handlers.onRequest(from, method, payload, signal);
        },
        ownAddresses: () => this.#listening(),
      },
      this.#conduct,
      this.#counters,
      this.#log,
    );
    this.#bulk = new BulkServer(this.#limits, async (...given) => this.#started().onStream(...given), this.#counters);
    const dialer = (): AddressDialer | undefined =>
      this.#stopping || !this.#node ? undefined : resolvingNames(this.#node.components.transportManager);
    this.#paths = new MemberPaths(this.#links, dialer, this.#counters);
    this.#finder = new PeerFinder(
      { self: this.self, clusterId: options.clusterId },
      {
        dialer,
        relays: this.#paths.relays,
        ownAddresses: () => this.#listening(),
        isBanned: (peer) => this.#conduct.isBanned(peer),
        isPendingFrom: (ip) => this.#allowance.isPendingFrom(ip),
        onDialFailed: (peer, refused) => this.#onDialFailed(peer, refused),
      },
      this.#book,
      this.#links,
      this.#counters,
      this.#log,
    );
    this.#idle = new IdleLinks(this.self, this.#links, this.#limits.idleMs, {
      pathOf: (peer) => this.#paths.pathOf(peer),
      dial: (peer, signal) => this.dial(peer, signal),
    });
  }

  async start(handlers: TransportHandlers, signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    this.#handlers = handlers;
    const { clusterId, privateKey, listen } = this.#options;
    const node = await createNode({ privateKey, listen, allowance: this.#allowance });
    this.#node = node;
    const { libp2p, components } = node;
    libp2p.addEventListener('connection:open', (event) => this.#gate.onOpen(event.detail));
    const handle = (protocol: string, streams: number, serve: StreamHandler): Promise<void> =>
      libp2p.handle(protocol, serve, { maxInboundStreams: streams, maxOutboundStreams: streams });
    await handle(admissionProtocol(clusterId), 2, (stream, connection) => this.#gate.serve(stream, connection));
    await handle(rpcProtocol(clusterId), 4, (stream, connection) => {
      if (this.#refuseStranger(stream, connection, 'rpc')) return;
      this.#links.serve(stream, connection, nodeId(connection.remotePeer.toString()));
    });
    await handle(bulkProtocol(clusterId), STREAMS_PER_PROTOCOL, async (stream, connection) => {
      if (!this.#refuseStranger(stream, connection, 'bulk')) await this.#bulk.serve(stream, connection);
    });
    await this.#paths.relays.start(node, (stream, connection) => this.#refuseStranger(stream, connection, 'relay'));
    this.#gossip = new GossipService(
      components,
      { clusterId, gossipFrameBytes: this.#limits.gossipFrameBytes },
      {
        admitted: (connection) => this.#gate.admitted(connection),
        isKnown: (peer) => this.#book.isKnown(peer),
        isUp: (peer) => this.#links.get(peer) !== undefined,
        onGossip: (from, topic, payload) => this.#guard(() => this.#handlers?.onGossip(from, topic, payload)),
        onBroken: (peer) => this.#links.cut(peer),
      },
      this.#conduct,
      this.#counters,
    );
    await startNode(node, listen);
    await this.#gossip.start();
    if (this.#options.mdns) this.#finder.startMdns(this.#options.mdnsPort);
    this.#log.info({ self: this.self, addresses: this.addresses(), mdns: this.#options.mdns }, 'transport started');
  }

  addresses(): readonly string[] {
    return this.#paths.withOutsideAddresses(this.#listening(), this.self);
  }

  #listening(): readonly string[] {
    return this.#node ? listenAddresses(this.#node, this.self) : [];
  }

  send(to: NodeId, channel: Channel, payload: Uint8Array): void {
    const link = this.#links.get(to);
    if (link) link.send(channel, payload);
    else this.#counters.add('send_unreachable');
  }

  async request(
    to: NodeId,
    method: string,
    payload: Uint8Array,
    options: { readonly timeoutMs: number; readonly signal?: AbortSignal },
  ): Promise<Uint8Array> {
    const resuming = this.#idle.use(to, options.timeoutMs, options.signal);
    if (resuming) await resuming;
    const link = this.#links.get(to);
    if (!link) throw new TaskOrgError('unreachable', `no connection to ${to}`, { retryable: true });
    return link.request(method, payload, options);
  }

  async openStream(to: NodeId, method: string, payload: Uint8Array, signal: AbortSignal): Promise<ByteStream> {
    signal.throwIfAborted();
    if (payload.length > this.#limits.rpcFrameBytes)
      throw new TaskOrgError('too_large', `the opening of ${method} is over ${this.#limits.rpcFrameBytes} bytes`);
    await this.#idle.use(to, undefined, signal);
    const connection = await this.#paths.bulk.forTransfer(to);
    if (!connection) throw new TaskOrgError('unreachable', `no connection to ${to}`, { retryable: true });
    return openBulk(
      connection,
      { clusterId: this.#options.clusterId, method, payload, limits: this.#limits },
      this.#counters,
      signal,
    );
  }

  async publish(topic: Topic, payload: Uint8Array): Promise<void> {
    await this.#gossip?.publish(topic, payload);
  }

  dial(to: NodeId, signal: AbortSignal): Promise<void> {
    return this.#finder.dial(to, signal);
  }

  hangUp(peer: NodeId): void {
    this.#links.cut(peer);
    this.#idle.suspended.delete(peer);
  }

  setPeers(peers: readonly KnownPeer[]): void {
    const others = peers.filter((peer) => peer.id !== this.self).slice(0, LIMITS.peers);
    const struck = new Set(this.#book.known());
    for (const peer of others) struck.delete(peer.id);
    this.#finder.setKnown(others);
    this.#gate.reviewAll();
    for (const peer of struck) this.hangUp(peer);
    this.#conduct.keep((peer) => this.#book.isKnown(peer));
  }

  setWanted(peers: readonly NodeId[]): void {
    this.#finder.setWanted(peers);
    this.#idle.wanted = peers;
  }

  setSecrets(secrets: ClusterSecrets): void {
    this.#keys = deriveKeys(secrets, this.#options.clusterId);
    this.#gate.reviewAll();
  }

  /** Sets the committed invitations. A peer that holds one of their keys may ask to join. */
  setInvitations(invitations: readonly Invitation[]): void {
    this.#gate.setInvitations(invitations);
  }

  /** Peers that do not support this records version are disconnected and refused. */
  setClusterVersion(version: number): void {
    this.#checks.setClusterVersion(version);
  }

  rejected(): readonly RejectedPeer[] {
    return this.#checks.rejected();
  }

  blame(peer: NodeId): void {
    this.#conduct.spend(peer, 'refused');
  }

  misconduct(): readonly Misconduct[] {
    return this.#conduct.list();
  }

  connected(): readonly NodeId[] {
    return [...this.#links.up(), ...this.#idle.suspended.keys()];
  }

  hostOf(peer: NodeId): string | undefined {
    const path = this.pathOf(peer);
    return (path?.kind === 'direct' && path.remoteHost) || undefined;
  }

  pathOf(peer: NodeId): PeerPath | undefined {
    return this.#paths.pathOf(peer) ?? this.#idle.suspended.get(peer);
  }

  async roundTripMs(peer: NodeId): Promise<number | undefined> {
    await this.#idle.use(peer);
    return this.#paths.roundTripMs(peer);
  }

  counters(): Readonly<Record<string, number>> {
    return { ...this.#counters.snapshot(), connections: this.#links.up().length };
  }

  async stop(): Promise<void> {
    if (this.#stopping) return;
    this.#stopping = true;
    await this.#finder.stop();
    this.#links.stop();
    this.#idle.stop();
    this.#gate.close();
    await this.#gossip?.stop();
    await this.#node?.libp2p.stop();
    this.#handlers = null;
  }

  #started(): TransportHandlers {
    if (!this.#handlers) throw new TaskOrgError('busy', 'not started', { retryable: true });
    return this.#handlers;
  }

  #refuseStranger(stream: Stream, connection: Connection, what: string): boolean {
    if (this.#gate.admitted(connection) && !this.#stopping) return false;
    this.#counters.add(`refused_${what}_stream`);
    stream.abort(new Error('not admitted'));
    return true;
  }

  #onGone(connection: Connection, peer: NodeId): void {
    this.#links.onGone(connection, peer);
    this.#paths.bulk.onGone(connection, peer);
    // libp2p remembers everybody it ever met; strangers are forgotten.
    if (!this.#book.isKnown(peer)) this.#node?.libp2p.peerStore.delete(peerIdFromString(peer)).catch(() => {});
  }

  #onUp(peer: NodeId, connection: Connection, addresses: readonly string[]): void {
    const remote = isDirect(connection) ? connection.remoteAddr.toString() : '';
    this.#book.prove(peer, remote, connection.direction === 'outbound', addresses);
    this.#book.learn(peer, addresses);
    this.#idle.onUp(peer);
    this.#finder.found(peer, connection);
    this.#guard(() => this.#paths.onUp(peer, connection, this.#listening()));
    this.#guard(() => this.#gossip?.peerUp(peer, connection));
    this.#log.debug({ peer, via: connection.remoteAddr.toString() }, 'peer connected');
    this.#guard(() => this.#handlers?.onConnected(peer));
  }

  #onDown(peer: NodeId): void {
    this.#guard(() => this.#gossip?.peerDown(peer));
    this.#paths.onDown(peer);
    this.#idle.onDown(peer);
    if (this.#stopping) return;
    this.#log.debug({ peer }, 'peer disconnected');
    this.#finder.lost(peer);
    this.#guard(() => this.#handlers?.onDisconnected(peer, this.#idle.suspended.has(peer)));
  }

  #onBanned(peer: NodeId, misconduct: Misconduct): void {
    // Out of the stack of whatever it was that came from it.
    queueMicrotask(() => this.#links.cut(peer));
    this.#guard(() => this.#handlers?.onBanned?.(misconduct));
  }

  #onDialFailed(peer: NodeId, refused: boolean): void {
    if (!this.#stopping) this.#guard(() => this.#handlers?.onDialFailed(peer, refused));
  }

  /** A handler's fault is ours, not the peer's: it must not close a connection. */
  #guard(action: () => void): void {
    try {
      action();
    } catch (cause) {
      this.#counters.add('handler_errors');
      this.#log.error({ detail: cause instanceof Error ? cause.stack : String(cause) }, 'a transport handler threw');
    }
  }
}

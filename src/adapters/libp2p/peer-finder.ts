import type { Connection } from '@libp2p/interface';
import { isPrivateIp } from '@libp2p/utils';
import { setTimeout as delay } from 'node:timers/promises';
import { backoffMs } from '#model/backoff.ts';
import type { KnownPeer } from '#core/peer/topology.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ClusterId, NodeId } from '#model/ids.ts';
import type { Log } from '#ports/log.ts';
import { type AddressBook, ipOf, withoutPeerId } from './address-book.ts';
import { isDirect, remoteHostOf } from './connection-path.ts';
import type { Counters } from './counters.ts';
import { type AddressDialer, type DialFailure, type DialOutcome, HANDSHAKE_BEGINS, race } from './dialer.ts';
import type { PeerLinks } from './links.ts';
import { Mdns } from './mdns.ts';
import { Redialer } from './redial.ts';
import type { Relays } from './relays.ts';

// The way to the other peers: hears of their addresses, dials them directly or through a relay, and tries the wanted ones
// for ever.

/** Time for the framed stream to open once a connection stands. */
const UP_MS = 3_000;
/** The head start of a direct connection, from either end, over a relayed one. */
const RELAY_AFTER_MS = 800;
/** A dial waits this long for a connection that the peer is opening from its end. */
const INBOUND_WAIT = { everyMs: 50, times: 20 } as const;
/** While a peer is relayed, its addresses are dialled again at these intervals. */
const DIRECT_RETRY = { firstMs: 1_000, mostMs: 20_000 } as const;
/** Failed dials before an mDNS query. A connected peer gets new addresses from the other members, so it seldom needs one. */
const QUERY_AFTER_DIALS = { alone: 2, connected: 8 } as const;
/** A peer that finds no relay connects to this many members with public addresses. */
const PUBLIC_MEMBERS = 3;

const isPublic = (ip: string | null | undefined): boolean => !ip || isPrivateIp(ip) === false;

export interface FinderHooks {
  /** Undefined while the transport does not run. */
  dialer(): AddressDialer | undefined;
  readonly relays: Relays;
  ownAddresses(): readonly string[];
  isBanned(peer: NodeId): boolean;
  /** Whether a connection from this IP address is not admitted yet. */
  isPendingFrom(ip: string): boolean;
  /** `refused`: nobody listens where the peer was, so its process is gone. */
  onDialFailed(peer: NodeId, refused: boolean): void;
}

export class PeerFinder {
  readonly #identity: { self: NodeId; clusterId: ClusterId };
  readonly #hooks: FinderHooks;
  readonly #book: AddressBook;
  readonly #links: PeerLinks;
  readonly #counters: Counters;
  readonly #log: Log;
  readonly #redial: Redialer;
  /** Peers whose latest link was relayed, with the timer of the next direct attempt. */
  readonly #relayed = new Map<NodeId, NodeJS.Timeout>();
  /** Direct dials that have a TCP connection. Other dials share them, since more handshakes would slow a busy peer further. */
  readonly #handshakes = new Map<NodeId, Promise<DialOutcome>>();
  #publicTurn = 0;
  #mdns: Mdns | null = null;

  constructor(
    options: { self: NodeId; clusterId: ClusterId },
    hooks: FinderHooks,
    book: AddressBook,
    links: PeerLinks,
    counters: Counters,
    log: Log,
  ) {
    this.#identity = options;
    this.#hooks = hooks;
    this.#book = book;
    this.#links = links;
    this.#counters = counters;
    this.#log = log;
    this.#redial = new Redialer(options.self, {
      attempt: (peer) => this.dial(peer, AbortSignal.timeout(UP_MS * 2)),
      connected: (peer) => links.get(peer) !== undefined,
      random: Math.random,
    });
  }

  /** `port`: another than 5353, for tests. */
  startMdns(port?: number): void {
    this.#mdns = new Mdns(
      {
        ...this.#identity,
        addresses: () => this.#hooks.ownAddresses(),
        announce: true,
        isSearching: () =>
          this.#redial.hasFailed(QUERY_AFTER_DIALS[this.#links.up().length > 0 ? 'connected' : 'alone']),
        ...(port === undefined ? {} : { port }),
      },
      (peer, addresses) => {
        this.#book.learn(peer, addresses);
        this.#redial.announced(peer);
      },
      this.#counters,
      this.#log,
    );
    this.#mdns.start();
  }

  /** Resolves once the peer's framed stream is open. */
  async dial(to: NodeId, signal: AbortSignal): Promise<void> {
    for (let i = 0; i < INBOUND_WAIT.times && this.#isArriving(to) && !signal.aborted; i++)
      await delay(INBOUND_WAIT.everyMs);
    if (this.#links.get(to)) return;
    const dialer = this.#hooks.dialer();
    if (!dialer) throw new TaskOrgError('unreachable', 'the transport is not running');
    if (!this.#book.isKnown(to)) throw new TaskOrgError('not_admitted', `${to} is not in the allow-list`);
    if (this.#hooks.isBanned(to))
      throw new TaskOrgError('unreachable', `${to} is held off for what it sent`, { retryable: true });
    const direct = this.#handshakes.get(to) ?? this.#race(dialer, to, signal);
    const relayed = this.#dialRelayed(to, direct, signal);
    const outcome = await Promise.race([direct, relayed.then((isOpen) => (isOpen ? undefined : direct))]);
    // A refusal is reported at once, because it shortens a failover. The relay is still tried, in case a firewall has refused.
    if (outcome === undefined || outcome.ok || (!this.#isRefused(to, outcome.failures) && (await relayed))) {
      try {
        return await this.#links.whenUp(to, AbortSignal.any([signal, AbortSignal.timeout(UP_MS)]));
      } catch (cause) {
        this.#failed(to, false);
        throw toTaskOrgError(cause);
      }
    }
    // It may have dialled us meanwhile.
    if (this.#links.get(to)) return;
    const { failures } = outcome;
    const refused = this.#isRefused(to, failures);
    if (failures.length > 0) this.#failed(to, refused);
    const detail = failures.map((failure) => `${failure.address}: ${failure.message}`).join('; ') || 'no address known';
    throw new TaskOrgError('unreachable', `cannot reach ${to}`, {
      retryable: true,
      cause: new Error(refused ? `refused (${detail})` : detail),
    });
  }

  /** The allow-list without this peer. A wanted one with a new address is tried soon. */
  setKnown(peers: readonly KnownPeer[]): void {
    const before = new Map(peers.map((peer) => [peer.id, this.#book.addresses(peer.id)]));
    this.#book.setKnown(peers);
    for (const peer of this.#relayed.keys()) if (!this.#book.isKnown(peer)) this.#relayed.delete(peer);
    for (const peer of peers) {
      const known = before.get(peer.id) ?? [];
      if (this.#book.addresses(peer.id).some((address) => !known.includes(address))) this.#redial.announced(peer.id);
    }
  }

  setWanted(peers: readonly NodeId[]): void {
    this.#redial.setWanted(peers);
  }

  /** A link is up. While it is relayed, both ends keep trying for a direct one. */
  found(peer: NodeId, connection: Connection): void {
    this.#relayed.delete(peer);
    this.#handshakes.delete(peer);
    if (isDirect(connection)) return;
    const schedule = (retries: number): void => {
      if (this.#links.connection(peer) !== connection) return;
      const attempt = (): void => void this.#dialDirectly(peer).then(() => schedule(retries + 1));
      this.#relayed.set(
        peer,
        setTimeout(attempt, backoffMs(DIRECT_RETRY.firstMs, DIRECT_RETRY.mostMs, retries)).unref(),
      );
    };
    schedule(0);
  }

  /** The connection was lost: a wanted peer is dialled again. */
  lost(peer: NodeId): void {
    clearTimeout(this.#relayed.get(peer));
    this.#redial.lost(peer);
  }

  stop(): Promise<void> {
    this.#redial.stop();
    return this.#mdns?.stop() ?? Promise.resolve();
  }

  async #dialDirectly(peer: NodeId): Promise<void> {
    const dialer = this.#hooks.dialer();
    if (dialer) await this.#race(dialer, peer, AbortSignal.timeout(UP_MS * 2));
  }

  #isArriving(peer: NodeId): boolean {
    if (this.#links.get(peer)) return false;
    const isPending = (address: string): boolean => this.#hooks.isPendingFrom(ipOf(address) ?? '');
    return this.#links.isOpening(peer) || this.#book.addresses(peer).some(isPending);
  }

  #race(dialer: AddressDialer, to: NodeId, signal: AbortSignal): Promise<DialOutcome> {
    this.#counters.add('dials');
    const own = this.#hooks.ownAddresses().map(withoutPeerId);
    const forget = (): void => void (this.#handshakes.get(to) === outcome && this.#handshakes.delete(to));
    const dial: AddressDialer['dial'] = async (address, options) => {
      // Every peer advertises loopback, and most a container bridge, with the same port.
      if (own.includes(withoutPeerId(address.toString()))) throw new Error('this peer listens there itself');
      let hasBegun = false;
      const onProgress = ({ type }: { readonly type: string }): void => {
        if (type !== HANDSHAKE_BEGINS) return;
        hasBegun = true;
        this.#handshakes.set(to, outcome);
      };
      try {
        const connection = await dialer.dial(address, { ...options, onProgress });
        connection.addEventListener('close', forget, { once: true });
        return connection;
      } catch (cause) {
        if (hasBegun) forget();
        throw cause;
      }
    };
    const outcome = race({ dial }, to, this.#book.addresses(to), signal);
    return outcome;
  }

  /** True if it has opened a connection. Never rejects. */
  async #dialRelayed(to: NodeId, direct: Promise<DialOutcome>, signal: AbortSignal): Promise<boolean> {
    let isNeeded = true;
    void direct.then((outcome) => {
      isNeeded = !outcome.ok;
    });
    const goesOn = (): boolean => isNeeded && !signal.aborted && !this.#links.get(to);
    if (!this.#relayed.has(to)) {
      await delay(RELAY_AFTER_MS, undefined, { ref: false });
      // A peer that accepts the connection is slow, not out of reach.
      if (this.#handshakes.get(to) === direct) await direct;
    }
    if (!goesOn()) return false;
    const relay = await this.#hooks.relays.find(to);
    if (!goesOn()) return false;
    if (relay === undefined) {
      this.#dialPublicMember(to);
      return false;
    }
    return this.#hooks.relays.dial(relay, to, 'link', signal).then(
      () => true,
      (cause: unknown) => {
        this.#log.debug({ peer: to, relay, detail: String(cause) }, 'no circuit');
        return false;
      },
    );
  }

  /** Beyond the full mesh, the members that could relay may be none of the wanted ones. Everybody tries them in the same order. */
  #dialPublicMember(except: NodeId): void {
    const dialled = this.#links.up().filter((peer) => {
      const connection = this.#links.connection(peer);
      return connection?.direction === 'outbound' && isDirect(connection) && isPublic(remoteHostOf(connection));
    });
    if (dialled.length >= PUBLIC_MEMBERS) return;
    const candidates = this.#book
      .known()
      .filter((peer) => peer !== except && !this.#links.get(peer) && !this.#redial.wants(peer))
      .filter((peer) => this.#book.addresses(peer).some((address) => isPublic(ipOf(address))))
      .sort();
    const next = candidates[this.#publicTurn++ % candidates.length];
    if (next !== undefined) void this.#dialDirectly(next);
  }

  /**
   * Refused by an address that was this peer's: its process is gone. A private address may be another machine's here, so of a peer
   * that was never connected, all must refuse.
   */
  #isRefused(peer: NodeId, failures: readonly DialFailure[]): boolean {
    return this.#book.wasConnected(peer)
      ? failures.some((failure) => failure.refused && this.#book.provenIp(peer, failure.address))
      : failures.length > 0 && failures.every((failure) => failure.refused);
  }

  #failed(peer: NodeId, refused: boolean): void {
    this.#counters.add(refused ? 'dials_refused' : 'dials_failed');
    this.#hooks.onDialFailed(peer, refused);
  }
}

import type { KnownPeer } from '../../core/peer/topology.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { ClusterId, NodeId } from '../../model/ids.ts';
import type { AddressBook } from './address-book.ts';
import type { Counters, TransportLog } from './counters.ts';
import { type AddressDialer, race } from './dialer.ts';
import type { PeerLinks } from './links.ts';
import { Mdns } from './mdns.ts';
import { Redialer } from './redial.ts';
import { resolvingNames } from './resolve-names.ts';

// The way to the other peers: hears of their addresses, dials them, and tries the wanted ones for ever.

/** Time for the framed stream to open once a connection stands. */
const UP_MS = 3_000;

export interface FinderHooks {
  /** Undefined while the transport does not run. */
  dialer(): AddressDialer | undefined;
  ownAddresses(): readonly string[];
  heldOff(peer: NodeId): boolean;
  /** `refused`: nobody listens where the peer was, so its process is gone. */
  onDialFailed(peer: NodeId, refused: boolean): void;
}

export class PeerFinder {
  readonly #self: NodeId;
  readonly #clusterId: ClusterId;
  readonly #hooks: FinderHooks;
  readonly #book: AddressBook;
  readonly #links: PeerLinks;
  readonly #counters: Counters;
  readonly #log: TransportLog;
  readonly #redial: Redialer;
  #mdns: Mdns | null = null;

  constructor(
    options: { self: NodeId; clusterId: ClusterId },
    hooks: FinderHooks,
    book: AddressBook,
    links: PeerLinks,
    counters: Counters,
    log: TransportLog,
  ) {
    this.#self = options.self;
    this.#clusterId = options.clusterId;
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
        clusterId: this.#clusterId,
        self: this.#self,
        addresses: () => this.#hooks.ownAddresses(),
        announce: true,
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
    if (this.#links.get(to)) return;
    const dialer = this.#hooks.dialer();
    if (!dialer) throw new TaskOrgError('unreachable', 'the transport is not running');
    if (!this.#book.isKnown(to)) throw new TaskOrgError('not_admitted', `${to} is not in the allow-list`);
    if (this.#hooks.heldOff(to))
      throw new TaskOrgError('unreachable', `${to} is held off for what it sent`, { retryable: true });
    this.#counters.add('dials');
    const outcome = await race(resolvingNames(dialer), to, this.#book.addresses(to), signal);
    if (outcome.ok) {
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
    // Refused by an address that was this peer's: its process is gone. A private address may be another machine's here,
    // so without such proof all of them must refuse.
    const refused = this.#book.hasProof(to)
      ? failures.some((failure) => failure.refused && this.#book.provenIp(to, failure.address))
      : failures.length > 0 && failures.every((failure) => failure.refused);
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
    for (const peer of peers) {
      const known = before.get(peer.id) ?? [];
      if (this.#book.addresses(peer.id).some((address) => !known.includes(address))) this.#redial.announced(peer.id);
    }
  }

  setWanted(peers: readonly NodeId[]): void {
    this.#redial.setWanted(peers);
  }

  /** The connection was lost: a wanted peer is dialled again. */
  lost(peer: NodeId): void {
    this.#redial.lost(peer);
  }

  stop(): Promise<void> {
    this.#redial.stop();
    return this.#mdns?.stop() ?? Promise.resolve();
  }

  #failed(peer: NodeId, refused: boolean): void {
    this.#counters.add(refused ? 'dials_refused' : 'dials_failed');
    this.#hooks.onDialFailed(peer, refused);
  }
}

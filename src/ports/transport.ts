import type { KnownPeer } from '#core/peer/topology.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskOrgError } from '#model/errors.ts';
import type { Channel, Topic } from '#model/wire.ts';

/**
 * Messages between admitted peers. Adapters: libp2p, and a memory one for tests; both pass test/contract/transport-contract.ts.
 * Nothing reaches a handler from a connection that has not passed admission.
 */
export interface Transport {
  readonly self: NodeId;
  start(handlers: TransportHandlers, signal: AbortSignal): Promise<void>;
  /** Multiaddrs others can dial, newest first. */
  addresses(): readonly string[];
  /** Fire and forget on the long-lived framed stream; dropped (counted) when there is no connection or its queue is full. */
  send(to: NodeId, channel: Channel, payload: Uint8Array): void;
  /** Rejects with TaskOrgError: unreachable | timeout | too_large | busy, or the remote's error by code. */
  request(
    to: NodeId,
    method: string,
    payload: Uint8Array,
    options: { readonly timeoutMs: number; readonly signal?: AbortSignal },
  ): Promise<Uint8Array>;
  /** Opens a pull-based byte stream for bulk data, such as snapshots and logs. It never blocks `send`. */
  openStream(to: NodeId, method: string, payload: Uint8Array, signal: AbortSignal): Promise<ByteStream>;
  publish(topic: Topic, payload: Uint8Array): Promise<void>;
  /** One dial attempt. Resolves when the connection is admitted. */
  dial(to: NodeId, signal: AbortSignal): Promise<void>;
  /** Closes the connection to a silent peer. It is reported like any disconnection, and redialled if wanted. */
  hangUp(peer: NodeId): void;
  /** Sets the allow-list, with known addresses. A peer that is removed from it is disconnected at once. */
  setPeers(peers: readonly KnownPeer[]): void;
  /** Sets the peers to stay connected to. They are redialled with back-off. */
  setWanted(peers: readonly NodeId[]): void;
  /** Includes the peers whose idle link is suspended: a request or a stream resumes it, and `hangUp` forgets it. */
  connected(): readonly NodeId[];
  /** The IP address over which a peer is connected directly. Undefined if it is relayed. */
  hostOf(peer: NodeId): string | undefined;
  /** How a peer is connected; undefined while it is not. It changes only with a disconnection. */
  pathOf(peer: NodeId): PeerPath | undefined;
  /** Pings a connected peer. Resolves with the round-trip time in milliseconds, or undefined without an answer. */
  roundTripMs(peer: NodeId): Promise<number | undefined>;
  /** Counts an invalid message against a member. After too many, it is disconnected and refused for a while. */
  blame(peer: NodeId): void;
  /** Members that recently exceeded their limits. */
  misconduct(): readonly Misconduct[];
  /** Counters for `metrics`, e.g. bytes in and out, frames rejected by reason. */
  counters(): Readonly<Record<string, number>>;
  stop(): Promise<void>;
}

export type PeerPath =
  | {
      readonly kind: 'direct';
      /** The IP addresses of the connection's ends, as this machine sees them. Behind NAT, the remote one is the router's. */
      readonly remoteHost: string;
      readonly localHost: string;
      /** This machine dialled. Otherwise it may be unable to dial the peer. */
      readonly isOutbound: boolean;
      /** This machine's address as the peer sees it. Unknown until its hello has arrived. */
      readonly observedHost?: string;
    }
  | { readonly kind: 'relayed'; readonly relay: NodeId };

/** Why a member is throttled or refused. */
export interface Misconduct {
  readonly peer: NodeId;
  /** A description to print after the member's name. */
  readonly what: string;
  readonly dropped: number;
  /** How much longer its connections are refused; 0 if it is connected and only throttled. */
  readonly heldOffMs: number;
}

export interface RejectedPeer {
  readonly peer: NodeId;
  readonly address: string;
  readonly reason: string;
}

/** How far a peer has applied the log. Indexes are comparable only within an epoch; a forced recovery starts one. */
export interface RecordsPosition {
  readonly epoch: string;
  readonly index: number;
}

export interface MemberList {
  readonly position: RecordsPosition;
  has(peer: NodeId): boolean;
}

export interface TransportHandlers {
  /** The committed members. Undefined until they include this peer. */
  memberList?(): MemberList | undefined;
  onConnected(peer: NodeId): void;
  /** With `isSuspended`, both ends agreed to close an idle connection, which is no sign of a failure. */
  onDisconnected(peer: NodeId, isSuspended?: boolean): void;
  onDialFailed(peer: NodeId, refused: boolean): void;
  /** A member reports that this peer is not in its allow-list, because it was removed from the cluster. */
  onStruck?(by: NodeId): void;
  /** A member refuses this peer as too old (wrong_version) or as a duplicate of a running one (already_exists). */
  onRejected?(error: TaskOrgError): void;
  /** A member was disconnected for what it sends, and is refused for a while. */
  onBanned?(misconduct: Misconduct): void;
  onMessage(from: NodeId, channel: Channel, payload: Uint8Array): void;
  /** Verified gossip (StrictSign): `from` is the signer. */
  onGossip(from: NodeId, topic: Topic, payload: Uint8Array): void;
  onRequest(from: NodeId, method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array>;
  onStream(from: NodeId, method: string, payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void>;
  /** A non-member with a valid invitation asks to join. Commit the admission, then answer; reject to refuse. */
  onJoinRequest(request: JoinRequest, signal: AbortSignal): Promise<JoinGrant>;
}

/** Handles some of the methods of `onStream`, and returns undefined for the others. */
export type StreamServer = (...given: Parameters<TransportHandlers['onStream']>) => Promise<void> | undefined;

export interface JoinRequest {
  readonly from: NodeId;
  readonly invitationId: string;
  readonly name: string;
  readonly addresses: readonly string[];
  readonly labels: Readonly<Record<string, string>>;
  readonly priority: number;
  readonly witness: boolean;
}
/** The credentials and peer list that a new member receives over the authenticated connection. */
export interface JoinGrant {
  readonly clusterId: string;
  readonly secret: Uint8Array;
  readonly dataKeys: readonly Uint8Array[];
  readonly peers: readonly KnownPeer[];
}

/** A two-way stream with backpressure: `source` is read on demand, and `write` resolves when there is room. */
export interface ByteStream {
  readonly source: AsyncIterable<Uint8Array>;
  /** The chunk may still be in use when this resolves, so the caller must not change it. */
  write(chunk: Uint8Array): Promise<void>;
  /** Closes the writing side. */
  end(): Promise<void>;
  abort(error: Error): void;
}

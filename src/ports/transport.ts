import type { KnownPeer } from '../core/peer/topology.ts';
import type { NodeId } from '../model/ids.ts';
import type { TaskOrgError } from '../model/errors.ts';
import type { Channel, Topic } from '../model/wire.ts';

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
  /** A pull-based byte stream from a peer (bulk: snapshots, logs, later chunks); never in the way of `send`. */
  openStream(to: NodeId, method: string, payload: Uint8Array, signal: AbortSignal): Promise<ByteStream>;
  publish(topic: Topic, payload: Uint8Array): Promise<void>;
  /** One dial attempt, also used by the redial loop: resolves when admitted; rejects with 'refused' in the message cause when the port refused. */
  dial(to: NodeId, signal: AbortSignal): Promise<void>;
  /** Ends the connection to a peer from which nothing comes any more; told as any loss, and redialled if it is wanted. */
  hangUp(peer: NodeId): void;
  /** Which peers may be connected (allow-list) and their known addresses; a peer struck from it is disconnected at once. */
  setPeers(peers: readonly KnownPeer[]): void;
  /** Peers this one should keep a connection to (all, or its monitors, voters ...): redialled with back-off. */
  setWanted(peers: readonly NodeId[]): void;
  connected(): readonly NodeId[];
  /** The IP address over which a peer is connected directly. Undefined if it is relayed. */
  hostOf(peer: NodeId): string | undefined;
  /** How a peer is connected; undefined while it is not. It changes only with a disconnection. */
  pathOf(peer: NodeId): PeerPath | undefined;
  /** Pings a connected peer. Resolves with the round-trip time in milliseconds, or undefined without an answer. */
  roundTripMs(peer: NodeId): Promise<number | undefined>;
  /** A member's message was refused by whoever was to read it. Too many of them and it is held off. */
  blame(peer: NodeId): void;
  /** Members that send more than they may, of late. */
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
      /** This machine's address as the peer sees it. Earlier releases do not report it. */
      readonly observedHost?: string;
    }
  | { readonly kind: 'relayed'; readonly relay: NodeId };

/** What is dropped of a member, or why it is kept away. */
export interface Misconduct {
  readonly peer: NodeId;
  /** In plain words, after its name. */
  readonly what: string;
  readonly dropped: number;
  /** Not connected to, nor let in, for so long from now; 0 = it is connected, and throttled. */
  readonly heldOffMs: number;
}

export interface RejectedPeer {
  readonly peer: NodeId;
  readonly address: string;
  readonly reason: string;
}

/** How far a peer has applied the log. Only indexes of one epoch can be compared. */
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
  onDisconnected(peer: NodeId): void;
  onDialFailed(peer: NodeId, refused: boolean): void;
  /** A member says that this peer is not in its allow-list: it was removed meanwhile. */
  onStruck?(by: NodeId): void;
  /** A member refuses this peer as too old (wrong_version) or as a duplicate of a running one (already_exists). */
  onRejected?(error: TaskOrgError): void;
  /** A member was disconnected for what it sends, and is refused for a while. */
  onHeldOff?(misconduct: Misconduct): void;
  onMessage(from: NodeId, channel: Channel, payload: Uint8Array): void;
  /** Verified gossip (StrictSign): `from` is the signer. */
  onGossip(from: NodeId, topic: Topic, payload: Uint8Array): void;
  onRequest(from: NodeId, method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array>;
  onStream(from: NodeId, method: string, payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void>;
  /** A stranger with a valid invitation asks to be admitted: commit it, then answer. Rejects to refuse. */
  onJoinRequest(request: JoinRequest, signal: AbortSignal): Promise<JoinGrant>;
}

/** A part of a peer's `onStream`. Undefined: not one of its methods. */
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
/** What follows admission, inside the proven channel: the secret and whom to talk to. */
export interface JoinGrant {
  readonly clusterId: string;
  readonly secret: Uint8Array;
  readonly dataKeys: readonly Uint8Array[];
  readonly peers: readonly KnownPeer[];
}

/** Pull-based both ways: `read` asks for the next chunk, `write` resolves when there is room. */
export interface ByteStream {
  readonly source: AsyncIterable<Uint8Array>;
  /** The bytes may be on their way still when it resolves: they are not to be changed afterwards. */
  write(chunk: Uint8Array): Promise<void>;
  /** Ends our side. */
  end(): Promise<void>;
  abort(error: Error): void;
}

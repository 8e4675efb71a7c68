import type { NodeFacts } from '../../model/facts.ts';
import type { NodeId } from '../../model/ids.ts';
import type { PeerRecord } from '../../model/records.ts';
import type { ClusterState } from '../state/types.ts';

/** A peer and where it may be dialled. */
export interface KnownPeer {
  readonly id: NodeId;
  readonly addresses: readonly string[];
}

/**
 * The allow-list and whom to stay connected to. Before the log has reached a new peer, the peers named at its admission
 * (`seeds`) stand in for the committed list.
 */
export interface Topology {
  peers(): readonly KnownPeer[];
  ids(): readonly NodeId[];
  allowed(id: NodeId): boolean;
  /** Recomputes from the records; true when anything changed. */
  refresh(state: ClusterState, facts: ReadonlyMap<NodeId, NodeFacts>): boolean;
  /** Whether these facts of a peer would change its addresses. */
  hasMoved(state: ClusterState, facts: NodeFacts | undefined): boolean;
  /** Whom to stay connected to: everybody in a small cluster; else the monitored members and the voters. */
  wanted(monitored: readonly NodeId[], voters: readonly NodeId[], fullMeshPeers: number): readonly NodeId[];
  /** Whether the records have named this peer in this life. */
  listed(): boolean;
  /** Lets in a peer that the records do not name yet, on the word of one that has a vote. False: known already, or too many. */
  vouch(peer: KnownPeer): boolean;
  /** Named by the join token that this peer was started with. Its word counts like a voter's. */
  isIntroduced(id: NodeId): boolean;
  /** The records are current: who is not in them is not let in. True when there was anybody. */
  forgetVouched(): boolean;
}

/** Newcomers that may have joined while a peer was away, and may lead now. */
const MAX_VOUCHED = 16;

const hasAddresses = (peer: KnownPeer | undefined, addresses: readonly string[]): peer is KnownPeer =>
  peer?.addresses.length === addresses.length && peer.addresses.every((a, i) => a === addresses[i]);

export function createTopology(
  self: NodeId,
  seeds: readonly KnownPeer[],
  introduced: readonly KnownPeer[] = [],
): Topology {
  let peers = new Map<NodeId, KnownPeer>(seeds.filter((p) => p.id !== self).map((p) => [p.id, p]));
  let ids: NodeId[] = [self, ...peers.keys()];
  let listed = false;
  const vouched = new Map(introduced.slice(0, MAX_VOUCHED).flatMap((p) => (p.id === self ? [] : [[p.id, p] as const])));

  // Behind NAT, the member that admitted this peer may not know the address at which it was reached.
  const sponsor = seeds.slice(0, 1).map(({ id, addresses }) => ({ id, addresses: addresses.slice(0, 1) }));
  const hints = [...introduced, ...sponsor];

  /** Newest first: what the peer says of itself now, then what it was admitted with. */
  const addressesOf = (said: readonly string[] = [], { nodeId, addresses }: PeerRecord): string[] => [
    ...new Set([...said, ...addresses, ...hints.flatMap((p) => (p.id === nodeId ? p.addresses : []))]),
  ];

  const put = (next: Map<NodeId, KnownPeer>): void => {
    peers = new Map([...next, ...vouched]);
    ids = [self, ...peers.keys()];
  };

  const refresh: Topology['refresh'] = (state, facts) => {
    if (!state.peers.has(self)) return false;
    listed = true;
    const next = new Map<NodeId, KnownPeer>();
    let changed = false;
    for (const record of state.peers.values()) {
      if (record.nodeId === self) continue;
      vouched.delete(record.nodeId);
      const before = peers.get(record.nodeId);
      const addresses = addressesOf(facts.get(record.nodeId)?.addresses, record);
      const same = hasAddresses(before, addresses);
      if (!same) changed = true;
      next.set(record.nodeId, same ? before : { id: record.nodeId, addresses });
    }
    for (const id of peers.keys()) if (!next.has(id) && !vouched.has(id)) changed = true;
    for (const id of vouched.keys()) if (!peers.has(id)) changed = true;
    if (changed) put(next);
    return changed;
  };

  return {
    peers: () => [...peers.values()],
    ids: () => ids,
    allowed: (id) => id === self || peers.has(id),
    refresh,
    hasMoved: (state, facts) => {
      const record = facts && state.peers.get(facts.nodeId);
      if (record === undefined) return false;
      return !hasAddresses(peers.get(record.nodeId), addressesOf(facts?.addresses, record));
    },
    wanted: (monitored, voters, fullMeshPeers) => {
      if (ids.length <= fullMeshPeers) return [...peers.keys()];
      return [...new Set([...monitored, ...voters])].filter((id) => id !== self && peers.has(id));
    },
    listed: () => listed,
    isIntroduced: (id) => peers.has(id) && introduced.some((p) => p.id === id),
    vouch: (peer) => {
      if (peer.id === self || peers.has(peer.id) || vouched.size >= MAX_VOUCHED) return false;
      vouched.set(peer.id, peer);
      put(new Map([...peers].filter(([id]) => !vouched.has(id))));
      return true;
    },
    forgetVouched: () => {
      if (vouched.size === 0) return false;
      const rest = new Map([...peers].filter(([id]) => !vouched.has(id)));
      vouched.clear();
      put(rest);
      return true;
    },
  };
}

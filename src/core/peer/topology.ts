import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import type { PeerRecord } from '#model/records.ts';
import type { ClusterState } from '../state/types.ts';

/** A peer and where it may be dialled. */
export interface KnownPeer {
  readonly id: NodeId;
  readonly addresses: readonly string[];
}

/**
 * The allow-list of peers, and the connections to maintain. Both follow the replicated records; until these name this
 * peer, the peers given at its admission (`seeds`) are used instead.
 */
export interface Topology {
  peers(): readonly KnownPeer[];
  ids(): readonly NodeId[];
  allowed(id: NodeId): boolean;
  /** Recomputes the allow-list from the records; true if anything changed. */
  refresh(state: ClusterState, facts: ReadonlyMap<NodeId, NodeFacts>): boolean;
  /** Whether these facts of a peer would change its addresses. */
  hasMoved(state: ClusterState, facts: NodeFacts | undefined): boolean;
  /** The peers to stay connected to: all in a small cluster, otherwise the monitored members and the voters. */
  wanted(monitored: readonly NodeId[], voters: readonly NodeId[], fullMeshPeers: number): readonly NodeId[];
  /** Whether the records have named this peer since it started. */
  listed(): boolean;
  /** Allows a peer that a voter knows but the records do not name yet. False if already allowed, or over the limit. */
  vouch(peer: KnownPeer): boolean;
  /** Whether this peer's join token named `id`, which may then vouch for others like a voter. */
  isIntroduced(id: NodeId): boolean;
  /** Removes the vouched peers, once the records are up to date. True if there were any. */
  forgetVouched(): boolean;
}

/** Limit on vouched peers: those that may have joined, and become master, while this peer was away. */
const MAX_VOUCHED = 16;

const hasAddresses = (peer: KnownPeer | undefined, addresses: readonly string[]): peer is KnownPeer =>
  peer?.addresses.length === addresses.length && peer.addresses.every((a, i) => a === addresses[i]);

export function createTopology(
  self: NodeId,
  seeds: readonly KnownPeer[],
  introduced: readonly KnownPeer[] = [],
): Topology {
  const others = (known: readonly KnownPeer[]) => known.filter((p) => p.id !== self).map((p) => [p.id, p] as const);
  const vouched = new Map(others(introduced.slice(0, MAX_VOUCHED)));
  let peers = new Map(others(seeds));
  // Its stored records may not name this peer yet, and then nothing refreshes this list.
  for (const [id, peer] of vouched) if (!peers.has(id)) peers.set(id, peer);
  let ids: NodeId[] = [self, ...peers.keys()];
  let listed = false;

  // Behind NAT, the member that admitted this peer may not know the address at which it was reached.
  const sponsor = seeds.slice(0, 1).map(({ id, addresses }) => ({ id, addresses: addresses.slice(0, 1) }));
  const hints = [...introduced, ...sponsor];

  /** Newest first: the addresses that the peer reports now, then those of its admission. */
  const addressesOf = (reported: readonly string[] = [], { nodeId, addresses }: PeerRecord): string[] => [
    ...new Set([...reported, ...addresses, ...hints.flatMap((p) => (p.id === nodeId ? p.addresses : []))]),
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

import { relaysInUse, separatedWithout } from '#core/master/reach.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { NodeId } from '#model/ids.ts';
import type { ClusterState } from '#core/state/types.ts';
import { needsMajority } from '#core/state/unlimited-leases.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { hasMajorityWithout, quorumOf, reachOf } from './quorum.ts';
import type { ClusterView } from './schemas.ts';
import { nodeName } from './views.ts';
import type { TieBreakerView } from '#model/tie-breaker.ts';

// What the loss of a relay would do, or has done.

/** The groups of machines that would lose contact without `node`, by name. */
export const viewSeparated = (peer: Peer, node: NodeId): string[][] =>
  separatedWithout(reachOf(peer), node)
    .map((group) => group.map((id) => nodeName(peer, id)).sort())
    .sort();

export function viewSoleRelays(peer: Peer): NonNullable<ClusterView['soleRelays']> {
  const reach = reachOf(peer);
  // Members that use no relay may still depend on a voter, if it is the only machine that they all reach.
  return [...new Set([...relaysInUse(reach), ...reach.voters])]
    .map((id) => ({
      name: nodeName(peer, id),
      separates: viewSeparated(peer, id),
      majority: hasMajorityWithout(peer, id),
    }))
    .filter(({ separates }) => separates.length > 0);
}

function effectOfNoMajority(state: ClusterState, spec: TaskSpec): string {
  if (!isExclusive(spec)) return 'The task keeps running, but each side may run its own replicas (onPartition: keep)';
  return needsMajority(state, spec)
    ? 'The task runs only where a majority is: on this side it is frozen and is not started, so it never runs twice'
    : 'The task cannot fail over, so it keeps running on its machine, but it is not started again after a reboot';
}

/** Why this machine has no majority, and what follows for a task. Undefined while it has one, or has only just lost it. */
export function explainNoMajority(peer: Peer, spec: TaskSpec, tieBreaker?: TieBreakerView): string | undefined {
  if (peer.side() === undefined || quorumOf(peer).ok) return undefined;
  const isConnected = (id: NodeId): boolean => peer.members().get(id)?.connected === true;
  const relayed = peer.facts().get(peer.self)?.links?.relayed ?? [];
  const lost = relayed.filter((link) => !isConnected(link.peer) && !isConnected(link.relay));
  const names = (ids: readonly NodeId[]): string => [...new Set(ids)].map((id) => nodeName(peer, id)).join(', ');
  const [relays, peers] = [names(lost.map((link) => link.relay)), names(lost.map((link) => link.peer))];
  const cause =
    lost.length === 0
      ? tieBreaker?.next === undefined
        ? ''
        : ` (${tieBreaker.message})`
      : ` since ${relays}, which relayed its connection to ${peers}, is unreachable (${peers} may still be up)`;
  const effect = effectOfNoMajority(peer.state(), spec);
  const until = lost.length === 0 ? 'a majority is back' : `${relays} is back or another path is found`;
  return `${nodeName(peer, peer.self)} reaches no majority of the voters${cause}. ${effect}. That lasts until ${until}.`;
}

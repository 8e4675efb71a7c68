import { hasQuorum } from '../../core/consensus/progress.ts';
import type { Peer } from '../../core/peer/peer.ts';
import type { NodeId } from '../../model/ids.ts';
import type { ClusterView } from './schemas.ts';

// Whether the cluster has a majority, as this peer sees it.

type VoterSight = Pick<Peer, 'self' | 'members' | 'consensus' | 'leader'>;

const isAlive = (peer: VoterSight, id: NodeId): boolean =>
  id === peer.self || peer.members().get(id)?.status === 'alive';

/** False for a peer whose log was lost or rolled back. Only that peer and the master know. */
export function mayVote(peer: VoterSight, id: NodeId): boolean {
  const view = peer.consensus();
  return id === peer.self ? view.mayVote : view.logLost?.has(id) !== true;
}

export function quorumOf(peer: VoterSight): ClusterView['quorum'] {
  const { voters } = peer.consensus().membership;
  // A learner that has just joined knows the master before it has the records that name the voters.
  if (voters.length === 0) return { needed: 0, alive: 0, ok: peer.leader() !== null };
  const alive = voters.filter((id) => isAlive(peer, id) && mayVote(peer, id)).length;
  const needed = Math.floor(voters.length / 2) + 1;
  return { needed, alive, ok: hasMajorityWithout(peer, null) && peer.leader() !== null };
}

/** During a change of voters, a majority of both the old and the new set is needed. */
export function hasMajorityWithout(peer: VoterSight, node: NodeId | null): boolean {
  return hasQuorum(peer.consensus().membership, (id) => id !== node && isAlive(peer, id) && mayVote(peer, id));
}

/** Whether removing a member would take a majority away that exists now. The only voter passes its vote on first. */
export const isNeededForMajority = (peer: VoterSight, node: NodeId): boolean =>
  peer.consensus().membership.voters.length > 1 && hasMajorityWithout(peer, null) && !hasMajorityWithout(peer, node);

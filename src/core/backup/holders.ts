import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import { hashText, rendezvousScore } from '#model/rendezvous.ts';
import type { ClusterState } from '../state/types.ts';
import { excludedFrom } from './exclusions.ts';

// Chooses the holders of a data set by weighted rendezvous hashing (Thaler & Ravishankar 1996; weights by the
// logarithmic method of Schindelhauer & Schomaker 2005). It departs from the papers twice: spreading over zones takes
// priority over the score, and current holders get extra weight, because free space changes all the time and a new
// holder has to receive every chunk.

export interface StoreCandidate {
  readonly id: NodeId;
  /** The weight: a machine with twice the free space gets twice the data. */
  readonly freeBytes: number;
  /** The `zone` label. A machine without one counts as a zone of its own. */
  readonly zone: string | undefined;
}

/** Below this size, a further whole backup or a question about every chunk costs too little to matter. */
export const isLargeData = (sizeBytes: number): boolean => sizeBytes >= 128 * 1024 * 1024;

const GIB = 1024 ** 3;
/** A reboot should be over by then. It also limits the time that data has one copy less than it could have. */
export const LONGEST_WAIT_MS = 15 * 60_000;
const WAIT_PER_GIB_MS = 3 * 60_000;

/** How long a replicated volume waits for an absent machine before another gets all of its data. Less than a GiB is copied in seconds. */
export const replacementWaitMs = (sizeBytes: number): number =>
  Math.min(LONGEST_WAIT_MS, WAIT_PER_GIB_MS * Math.floor(sizeBytes / GIB));

/** Extra weight of a current holder. A rival needs a quarter more free space than usual to replace it. */
const HOLDER_BONUS = 1.25;

/**
 * Up to `copies` holders for a data set, best first. Machines in `exclude` (the one that runs the replica) are never
 * chosen, but their zones count as used if they are among the candidates. `present` lists the current holders.
 */
export function holdersFor(
  set: string,
  candidates: readonly StoreCandidate[],
  copies: number,
  exclude: ReadonlySet<NodeId>,
  present: ReadonlySet<NodeId> = new Set(),
): NodeId[] {
  const key = hashText(set);
  const inZone = new Map<string, number>();
  const take = ({ id, zone }: StoreCandidate): void => {
    const name = zoneOf(id, zone);
    inZone.set(name, (inZone.get(name) ?? 0) + 1);
  };
  const ranked: { readonly candidate: StoreCandidate; readonly score: number }[] = [];
  for (const candidate of candidates) {
    if (exclude.has(candidate.id)) take(candidate);
    else if (candidate.freeBytes > 0) {
      const weight = candidate.freeBytes * (present.has(candidate.id) ? HOLDER_BONUS : 1);
      const uniform = (rendezvousScore(hashText(candidate.id), key) + 0.5) / 2 ** 32;
      ranked.push({ candidate, score: -weight / Math.log(uniform) });
    }
  }
  ranked.sort((a, b) => b.score - a.score || (a.candidate.id < b.candidate.id ? -1 : 1));
  const chosen: NodeId[] = [];
  while (chosen.length < copies && ranked.length > 0) {
    const zoneCounts = ranked.map(({ candidate: c }) => inZone.get(zoneOf(c.id, c.zone)) ?? 0);
    const [next] = ranked.splice(zoneCounts.indexOf(Math.min(...zoneCounts)), 1);
    if (next === undefined) break;
    take(next.candidate);
    chosen.push(next.candidate.id);
  }
  return chosen;
}

const zoneOf = (id: NodeId, zone: string | undefined): string => (zone === undefined ? `node ${id}` : `zone ${zone}`);

/** Machines that may hold the blob `key`: healthy members that are neither drained nor `excludedFrom` it, and whose disk takes writes. */
export function storeCandidates(
  state: ClusterState,
  facts: ReadonlyMap<NodeId, NodeFacts>,
  healthy: (id: NodeId) => boolean,
  key = '',
): StoreCandidate[] {
  const excluded = new Set(excludedFrom({ state, facts }, key));
  const found: StoreCandidate[] = [];
  for (const peer of state.peers.values()) {
    if (excluded.has(peer.nodeId)) continue;
    const f = facts.get(peer.nodeId);
    if (f === undefined || peer.availability === 'drain' || !healthy(peer.nodeId) || isAffected(f, 'storage')) continue;
    const freeBytes = Math.max(0, f.resources.diskBytes - f.load.diskUsedBytes);
    found.push({ id: peer.nodeId, freeBytes, zone: peer.labels.zone ?? f.labels.zone });
  }
  return found;
}

import type { MonoMs, NodeId } from '#model/ids.ts';
import type { Membership } from './types.ts';

// A Raft leader's replication state for one peer (Figure 2: nextIndex, matchIndex; the three states are
// etcd-io/raft's), and majority calculations. A round is the sequence number of an append, which its reply echoes.

/**
 * probe: the common prefix is not known; one append at a time. replicate: it is; appends are pipelined and `next` runs
 * ahead. snapshot: the peer is behind the first stored entry; it fetches a snapshot, and gets empty appends meanwhile.
 */
export type ProgressState = 'probe' | 'replicate' | 'snapshot';

export interface Progress {
  readonly id: NodeId;
  /** Highest index known durable at the peer and equal to ours. */
  match: number;
  /** The leader's round when `match` last rose. */
  matchRound: number;
  /** The peer acknowledged entries up to here and lost them. Appends carry `rolledBack` until it has them again. */
  lostUpTo: number;
  /** Index of the next entry to send. */
  next: number;
  state: ProgressState;
  /** Last index of each append with entries that is not yet acknowledged; at most `maxInFlight`. */
  readonly inFlight: number[];
  probeOut: boolean;
  /** Rejections of rounds up to this are stale: those appends were sent before the last change of `next`. */
  sinceRound: number;
  /** Highest round that the peer answered in this term. */
  ackedRound: number;
  commitSent: number;
  lastHeard: MonoMs;
  lastSent: MonoMs;
  offeredAt: MonoMs;
  /** False once the peer reports a lost log. Replies to rounds up to `lostRound` are then ignored. */
  mayVote: boolean;
  lostRound: number;
  /** The peer is sent entries directly rather than by gossip. */
  served: boolean;
  /** Consecutive heartbeats that an unserved learner rejected because of a gap in its log. */
  gaps: number;
}

export function createProgress(id: NodeId, next: number, round: number, now: MonoMs): Progress {
  return {
    id,
    match: 0,
    matchRound: 0,
    lostUpTo: 0,
    next,
    state: 'probe',
    inFlight: [],
    probeOut: false,
    sinceRound: round,
    ackedRound: 0,
    commitSent: 0,
    lastHeard: now,
    lastSent: Number.NEGATIVE_INFINITY as MonoMs,
    offeredAt: Number.NEGATIVE_INFINITY as MonoMs,
    mayVote: true,
    lostRound: 0,
    served: false,
    gaps: 0,
  };
}

export function toProbe(peer: Progress, next: number, round: number): void {
  peer.state = 'probe';
  peer.next = next;
  peer.inFlight.length = 0;
  peer.probeOut = false;
  peer.sinceRound = round;
}

/** Frees the appends that an acknowledgement up to `index` covers. */
export function acknowledge(peer: Progress, index: number): void {
  let n = 0;
  while (n < peer.inFlight.length && (peer.inFlight[n] as number) <= index) n++;
  if (n > 0) peer.inFlight.splice(0, n);
}

const majority = (size: number): number => Math.floor(size / 2) + 1;

function setQuorum(ids: readonly NodeId[], test: (id: NodeId) => boolean): boolean {
  let n = 0;
  for (const id of ids) if (test(id)) n++;
  return ids.length > 0 && n >= majority(ids.length);
}

/** Whether a majority (of both sets while joint, thesis 4.3) passes the test. An empty set has no majority. */
export function hasQuorum(membership: Membership, test: (id: NodeId) => boolean): boolean {
  if (!setQuorum(membership.voters, test)) return false;
  return membership.outgoing === null || setQuorum(membership.outgoing, test);
}

function setValue(ids: readonly NodeId[], value: (id: NodeId) => number): number {
  if (ids.length === 0) return 0;
  const sorted: number[] = [];
  for (const id of ids) {
    const v = value(id);
    let i = sorted.length;
    for (; i > 0 && (sorted[i - 1] as number) < v; i--) sorted[i] = sorted[i - 1] as number;
    sorted[i] = v;
  }
  return sorted[majority(ids.length) - 1] as number;
}

/** The highest value that a majority (of both sets while joint) has reached. */
export function quorumValue(membership: Membership, value: (id: NodeId) => number): number {
  const n = setValue(membership.voters, value);
  return membership.outgoing === null ? n : Math.min(n, setValue(membership.outgoing, value));
}

import { backoffMs } from '#model/backoff.ts';
import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import { isAboutOriginals, isDelayFault, isAffected } from '#model/machine-faults.ts';
import type { PeerRecord } from '#model/records.ts';
import {
  chooseVoters,
  shrinksVoters,
  VOTER_GROW_MS,
  VOTER_STABLE_MS,
  type VoterCandidate,
} from '../consensus/voters.ts';
import { hasQueuedStarts } from '../starts/start-times.ts';
import { isWitness } from '../state/witness.ts';
import { choosePair, type VoterChange } from './pair.ts';
import type { MasterConfig } from './config.ts';
import { areApart, areRelayed, followsMaster } from './reach.ts';
import { isOfEpoch } from './recovery.ts';
import type { MasterContext, MasterEffect } from './types.ts';

// Chooses the Raft voters and the preferred master. The rank is that of Bully (Garcia-Molina 1982), but it never
// overrides the log: the best voter takes over by Raft's leadership transfer (Ongaro's thesis 3.10), once it has been
// healthy and caught up for `stableMs`, so that leadership does not flap. Being reachable by all members outranks rank.

type Known = Pick<MasterContext, 'state' | 'facts' | 'members'>;

/** Below that of any priority. Some of a master's work needs the data key. */
const WITNESS_RANK = -(2 ** 31);

/** Bully rank as one number: configured priority, then cores times memory. `ranked` breaks ties. */
function rankOf({ state, facts: all }: Known, { nodeId, priority }: PeerRecord): number {
  if (isWitness(state, nodeId)) return WITNESS_RANK;
  const facts = all.get(nodeId);
  if (facts === undefined || facts.witness) return priority * 2 ** 20;
  const { cpus, memoryBytes } = facts.resources;
  const gib = memoryBytes / 2 ** 30;
  // Every release must rank alike: masters that disagree would pass the leadership back and forth.
  const strength = Math.round(4 * cpus) * Math.round(2 * gib);
  return priority * 2 ** 20 + Math.min(2 ** 20 - 1, strength);
}

/** Whether one of these voters is healthy and would be given the leadership if `self` had it. */
export function hasBetterVoter(known: Known, self: NodeId, voters: readonly NodeId[]): boolean {
  const own = known.state.peers.get(self);
  return voters.some((id) => {
    const peer = known.state.peers.get(id);
    const isHealthy =
      known.members.get(id)?.status === 'alive' && (known.facts.get(id)?.faults ?? []).every(isAboutOriginals);
    return own && peer && isHealthy && peer.maintenance === undefined && rankOf(known, peer) > rankOf(known, own);
  });
}

/** Polling interval while a peer is catching up or answers slowly. */
const RECHECK_MS = 1000;
/** A higher rank does not make a voter master while membership allows its answers a longer delay than this. */
const MAX_SUCCESSOR_DELAY_MS = 1000;

export interface Leadership {
  begin(self: NodeId, now: MonoMs): void;
  /** Returns at most one voter change or transfer. O(peers): called when machines change and at `nextWake`. */
  evaluate(ctx: MasterContext, self: NodeId, now: MonoMs): MasterEffect[];
  nextWake(): MonoMs | undefined;
}

/** When a machine was last seen to fail. */
function lastLossOf({ state, members, facts }: MasterContext, self: NodeId): number {
  let last = Number.NEGATIVE_INFINITY;
  for (const id of state.peers.keys()) {
    const member = members.get(id);
    if (member === undefined || member.status === 'alive' || member.status === 'left') continue;
    // A member that has no link to this master is suspected repeatedly, but has not failed.
    if (member.status !== 'suspect' || !areApart(facts, self, id)) last = Math.max(last, member.since);
  }
  return last;
}

function isGone({ members }: MasterContext, id: NodeId): boolean {
  const status = members.get(id)?.status;
  return status !== 'alive' && status !== 'suspect';
}

export function createLeadership(config: MasterConfig): Leadership {
  let wakeAt: number | undefined;
  let changeUntil = 0;
  let changeFrom = '';
  let better: { readonly id: NodeId; readonly since: MonoMs } | undefined;
  /** Back-off for each peer that was given leadership and did not keep it. Kept across terms. */
  const pauses = new Map<NodeId, { until: number; retries: number }>();
  const pauseTransfers = (to: NodeId, retries: number, now: number): void => {
    pauses.set(to, { until: now + backoffMs(config.transferPauseMs, config.transferPauseCapMs, retries), retries });
  };
  let lastTransfer: NodeId | undefined;
  /** Members that have stopped following this master's log, or have resumed, and since when. */
  const following = new Map<NodeId, { readonly follows: boolean; readonly since: MonoMs }>();

  const wake = (at: number): void => {
    if (wakeAt === undefined || at < wakeAt) wakeAt = at;
  };
  const alive = (ctx: MasterContext, self: NodeId, id: NodeId): boolean =>
    id === self || (ctx.members.get(id)?.status === 'alive' && isOfEpoch(ctx, id));
  /** An absent member may return, so its last link report still counts against a successor, but not the master. */
  const anyMember = (ctx: MasterContext, self: NodeId, id: NodeId, test: typeof areApart): boolean =>
    [...ctx.state.peers.keys()].some((other) => test(ctx.facts, id, other) && (id !== self || !isGone(ctx, other)));
  const caughtUp = (ctx: MasterContext, self: NodeId, id: NodeId): boolean =>
    id === self || (ctx.consensus.match.get(id) ?? -1) >= ctx.consensus.commit - config.caughtUpEntries;

  const voters = (ctx: MasterContext, self: NodeId, now: MonoMs): MasterEffect[] => {
    const { membership, logLost } = ctx.consensus;
    const current = membership.voters.join();
    if (membership.outgoing !== null) return [];
    if (changeFrom !== current) changeFrom = '';
    if (changeFrom === current && now < changeUntil) {
      wake(changeUntil);
      return [];
    }
    const admitted: VoterCandidate[] = [];
    let soonest: number | undefined;
    for (const peer of ctx.state.peers.values()) {
      const member = ctx.members.get(peer.nodeId);
      const follows = followsMaster(ctx.facts, self, peer.nodeId);
      if (follows !== (following.get(peer.nodeId)?.follows ?? true))
        following.set(peer.nodeId, { follows, since: now });
      // Membership may suspect and clear a member again and again while it does not follow.
      const changedAt = following.get(peer.nodeId)?.since ?? monoMs(0);
      const since = peer.nodeId === self || !follows ? changedAt : monoMs(Math.max(changedAt, member?.since ?? now));
      // Wake up when this peer's state will have lasted long enough to count as stable.
      for (const after of [VOTER_GROW_MS, VOTER_STABLE_MS]) {
        const at = since + after;
        if (at > now && (soonest === undefined || at < soonest)) soonest = at;
      }
      const zone = ctx.facts.get(peer.nodeId)?.labels.zone ?? '';
      admitted.push({
        id: peer.nodeId,
        witness: peer.witness,
        zone: peer.labels.zone ?? zone,
        rank: rankOf(ctx, peer),
        healthy: alive(ctx, self, peer.nodeId) && follows,
        isPartlyReached: ctx.facts.get(peer.nodeId)?.links?.unreached.some((id) => alive(ctx, self, id)) === true,
        since,
        caughtUp: caughtUp(ctx, self, peer.nodeId),
        availability: peer.availability,
        stopping: peer.maintenance !== undefined,
        logLost: logLost?.has(peer.nodeId) === true,
        otherEpoch: !isOfEpoch(ctx, peer.nodeId),
      });
    }
    for (const id of following.keys()) if (!ctx.state.peers.has(id)) following.delete(id);
    if (soonest !== undefined) wake(soonest);
    if (admitted.some((m) => (m.healthy ? !m.caughtUp || m.logLost : !isOfEpoch(ctx, m.id)))) wake(now + RECHECK_MS);
    const propose = (change: VoterChange): MasterEffect[] => {
      changeFrom = current;
      changeUntil = now + config.proposalTimeoutMs;
      wake(changeUntil);
      return [{ type: 'change-voters', ...change }];
    };
    const pair = choosePair(ctx, admitted, self, now);
    if (pair.kind === 'keep') return [];
    if (pair.kind === 'change') return propose(pair.change);
    const shrink = shrinksVoters(ctx.state.settings);
    const voters = chooseVoters({ admitted, current: membership.voters, now, leader: self, shrink });
    return voters === null ? [] : propose({ voters });
  };

  /** Has a slow disk or a starved peer. A recovering fault still disqualifies a successor, but not the master. */
  const isSlow = (ctx: MasterContext, self: NodeId, id: NodeId): boolean =>
    ctx.facts.get(id)?.faults?.some(({ kind, recovering }) => isDelayFault(kind) && !(recovering && id === self)) ===
    true;

  /** Voters that could lead now, best first; this peer among them, unless it is slow or its disk has a fault. */
  const ranked = (ctx: MasterContext, self: NodeId): NodeId[] => {
    const able = ctx.consensus.membership.voters.filter(
      (id) =>
        ctx.state.peers.has(id) &&
        ctx.state.peers.get(id)?.maintenance === undefined &&
        alive(ctx, self, id) &&
        caughtUp(ctx, self, id) &&
        followsMaster(ctx.facts, self, id) &&
        !isAffected(ctx.facts.get(id), 'storage') &&
        !isSlow(ctx, self, id) &&
        ctx.consensus.logLost?.has(id) !== true,
    );
    const breakTie = (a: NodeId, b: NodeId): number => (a === self || (b !== self && a > b) ? -1 : 1);
    return able
      .map((id) => {
        const peer = ctx.state.peers.get(id) as PeerRecord;
        const [apart, relayed] = [anyMember(ctx, self, id, areApart), anyMember(ctx, self, id, areRelayed)];
        const priority = isWitness(ctx.state, id) ? WITNESS_RANK : peer.priority;
        return { id, apart: Number(apart), priority, relayed: Number(relayed), rank: rankOf(ctx, peer) };
      })
      .sort(
        (a, b) =>
          a.apart - b.apart ||
          b.priority - a.priority ||
          a.relayed - b.relayed ||
          b.rank - a.rank ||
          breakTie(a.id, b.id),
      )
      .map(({ id }) => id);
  };

  const transfer = (ctx: MasterContext, self: NodeId, now: MonoMs): MasterEffect[] => {
    if (ctx.consensus.membership.outgoing !== null) return [];
    const order = ranked(ctx, self);
    const top = order[0];
    const isForRank = top !== undefined && top !== self && order.includes(self);
    // A failover lasts until its last start, and must not have a second election.
    const isRecovering = (): boolean =>
      !anyMember(ctx, self, self, areApart) &&
      hasQueuedStarts({ facts: ctx.facts, isAlive: (id) => alive(ctx, self, id) });
    const isLate = isForRank && ((ctx.members.get(top)?.delayMs ?? 0) > MAX_SUCCESSOR_DELAY_MS || isRecovering());
    if (isLate) wake(now + RECHECK_MS);
    if (top === undefined || top === self || isLate || !ctx.facts.has(top) || !ctx.facts.has(self)) {
      better = undefined;
      return [];
    }
    if (better?.id !== top) better = { id: top, since: now };
    const pause = pauses.get(top);
    // A member that cannot reach the master gets no leases, so this transfer ignores the back-off.
    const isCutOff = anyMember(ctx, self, self, areApart) && !anyMember(ctx, self, top, areApart);
    // A new master waits out all leases from the start, so a transfer soon after a loss would delay the failover.
    const at = Math.max(
      Math.max(better.since, lastLossOf(ctx, self)) + config.stableMs,
      isCutOff ? 0 : (pause?.until ?? 0),
    );
    if (now < at) {
      wake(at);
      return [];
    }
    pauseTransfers(top, pause?.retries ?? 0, now);
    for (const id of pauses.keys()) if (!ctx.state.peers.has(id)) pauses.delete(id);
    lastTransfer = top;
    better = undefined;
    wake(now + (isCutOff ? config.stableMs : config.transferPauseMs));
    if (isCutOff) return [{ type: 'transfer', to: top, reason: 'all members reach it, and not this master' }];
    const reason = isSlow(ctx, self, self) ? 'this master is slow' : 'higher rank, healthy and caught up';
    return [{ type: 'transfer', to: top, reason }];
  };

  return {
    begin(self, now) {
      wakeAt = now;
      changeFrom = '';
      changeUntil = 0;
      following.clear();
      better = undefined;
      if (lastTransfer === undefined || lastTransfer === self) return;
      // Leadership came back from the peer that it was transferred to, so that peer's back-off grows.
      pauseTransfers(lastTransfer, (pauses.get(lastTransfer)?.retries ?? 0) + 1, now);
      lastTransfer = undefined;
    },
    evaluate(ctx, self, now) {
      wakeAt = undefined;
      const effects = voters(ctx, self, now);
      return effects.length > 0 ? effects : transfer(ctx, self, now);
    },
    nextWake: () => (wakeAt === undefined ? undefined : monoMs(wakeAt)),
  };
}

import type { NodeId } from '#model/ids.ts';
import { logIndex, term } from '#model/ids.ts';
import { noteVoters } from './claims.ts';
import {
  type Core,
  computeEligible,
  electorsOf,
  type LeaderState,
  note,
  persistAppend,
  persistTruncate,
} from './core.ts';
import { copiesOf, syncProgress } from './peers.ts';
import { updateRole, proposalFailure } from './roles.ts';
import type { ConsensusEvent, LogEntry, Membership } from './types.ts';

// Changes of Raft's voter set by joint consensus (thesis 4.3): append {voters: new, outgoing: old}, and once that is
// committed, {voters: new}. An entry takes effect when appended, even uncommitted (4.1), and is undone if truncated.

/** A learner may become a voter when it is at most this many entries behind (thesis 4.2.1, simplified). */
export const CATCH_UP_ENTRIES = 1000;
/** More voters than this only slow every commit down. */
const MAX_VOTERS = 9;

/** Every append to the log goes through here, so that membership follows the log. */
export function appendEntries(core: Core, entries: readonly LogEntry[]): void {
  persistAppend(core, entries);
  for (const entry of entries) {
    if (entry.payload.kind !== 'membership') continue;
    core.history.push({ index: entry.index, membership: entry.payload.membership });
    adopt(core);
  }
}

/** Drops a conflicting suffix; false (and nothing done) when that would drop committed entries. */
export function truncateFrom(core: Core, from: number): boolean {
  if (from <= core.commit) return false;
  persistTruncate(core, from);
  let changed = false;
  while (core.history.length > 1 && (core.history[core.history.length - 1] as { index: number }).index >= from) {
    core.history.pop();
    changed = true;
  }
  if (changed) adopt(core);
  return true;
}

/** The membership in force at an index in the log (or at the snapshot's). */
export function membershipAt(core: Core, index: number): Membership {
  const item = core.history.findLast((one) => one.index <= index) ?? core.history[0];
  return (item as { membership: Membership }).membership;
}

export function compactHistory(core: Core, upTo: number): void {
  while (core.history.length > 1 && (core.history[1] as { index: number }).index <= upTo) core.history.shift();
}

export function resetHistory(core: Core, index: number, membership: Membership): void {
  const later = core.history.filter((h) => h.index > index && h.index <= core.log.last);
  core.history.length = 0;
  core.history.push({ index, membership }, ...later);
  adopt(core);
}

function adopt(core: Core): void {
  core.membership = (core.history[core.history.length - 1] as { membership: Membership }).membership;
  core.electors = electorsOf(core.membership);
  noteVoters(core);
  computeEligible(core);
  note(core, { type: 'membership', membership: core.membership, committed: false });
  updateRole(core);
  if (core.lead !== null) syncProgress(core, core.lead);
}

const currentIndex = (core: Core): number => (core.history[core.history.length - 1] as { index: number }).index;

export function noteCommittedMembership(core: Core): void {
  if (core.memberCommitted >= core.commit) return;
  const from = core.memberCommitted;
  core.memberCommitted = core.commit;
  for (let i = core.history.length - 1; i >= 0; i--) {
    const item = core.history[i];
    if (item === undefined || item.index <= from) return;
    if (item.index <= core.commit) {
      computeEligible(core);
      updateRole(core);
      note(core, { type: 'membership', membership: item.membership, committed: true });
      return;
    }
  }
}

export function leaderAppend(core: Core, lead: LeaderState, payloads: readonly LogEntry['payload'][]): void {
  const first = core.log.last + 1;
  appendEntries(
    core,
    payloads.map((payload, i) => ({ index: logIndex(first + i), term: term(core.term), payload })),
  );
  lead.flushAll = true;
}

/** A joint membership carries a pairing only if it involves no third machine: as that pairing begins or ends. */
function jointOf(current: Membership, voters: readonly NodeId[], offered: string | undefined): Membership {
  const joint = { voters, outgoing: current.voters };
  const pairing = current.voters.length === 1 ? offered : current.pairing;
  return pairing !== undefined && electorsOf(joint).length === 2 ? { ...joint, pairing } : joint;
}

export function onChangeVoters(core: Core, event: Extract<ConsensusEvent, { type: 'change-voters' }>): void {
  const { voters, pairing, proposalId } = event;
  const lead = core.lead;
  if (lead === null) {
    note(core, proposalFailure(proposalId, 'not-leader'));
    return;
  }
  const next = [...new Set(voters)];
  const current = core.membership.voters;
  if (!mayChange(core, lead, next)) note(core, proposalFailure(proposalId, 'changing'));
  else if (next.length === current.length && next.every((id) => current.includes(id))) {
    const result = {
      ok: true,
      index: logIndex(currentIndex(core)),
      copies: copiesOf(core, lead, currentIndex(core)),
    } as const;
    note(core, { type: 'proposal', proposalId, result });
  } else {
    lead.change = { proposalId };
    leaderAppend(core, lead, [{ kind: 'membership', membership: jointOf(core.membership, next, pairing) }]);
  }
}

/**
 * Allows one change at a time, after the term's no-op is committed, adding only peers that are nearly caught up. A peer
 * that is down may be added with any log if the live ones are a majority of the new set: no commit waits for it.
 */
function mayChange(core: Core, lead: LeaderState, next: readonly NodeId[]): boolean {
  const settled =
    core.membership.outgoing === null && currentIndex(core) <= core.commit && core.commit >= lead.noopIndex;
  if (!settled || lead.transfer !== null || lead.change !== null) return false;
  if (next.length === 0 || next.length > MAX_VOTERS) return false;
  const hasLiveMajority = next.filter((id) => id === core.self || core.alive.has(id)).length > next.length / 2;
  return next.every((id) => {
    if (id === core.self || core.membership.voters.includes(id)) return true;
    const peer = lead.progress.get(id);
    return (
      peer !== undefined && (peer.match + CATCH_UP_ENTRIES >= core.log.last || (hasLiveMajority && !core.alive.has(id)))
    );
  });
}

/** After a commit: completes a joint change, even an earlier leader's. True if this leader is now removed. */
export function advanceChange(core: Core, lead: LeaderState): boolean {
  const index = currentIndex(core);
  if (index > core.commit || core.commit < lead.noopIndex) return false;
  if (core.membership.outgoing !== null) {
    keepAsLearners(core, core.membership);
    const { voters, pairing } = core.membership;
    const membership = { voters, outgoing: null, ...(pairing !== undefined && voters.length === 2 && { pairing }) };
    leaderAppend(core, lead, [{ kind: 'membership', membership }]);
    return false;
  }
  if (lead.change !== null) {
    const result = { ok: true, index: logIndex(index), copies: copiesOf(core, lead, index) } as const;
    note(core, { type: 'proposal', proposalId: lead.change.proposalId, result });
    lead.change = null;
  }
  return !core.membership.voters.includes(core.self);
}

/** Outgoing voters must still receive the final membership, so they are learners until the next `learners` event. */
export function keepAsLearners(core: Core, joint: Membership): void {
  const leaving = (joint.outgoing ?? []).filter((id) => !joint.voters.includes(id) && !core.learners.includes(id));
  if (leaving.length > 0) {
    core.learners = [...core.learners, ...leaving];
    core.direct = new Set([...core.direct, ...leaving]);
  }
}

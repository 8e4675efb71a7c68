import { type Incarnation, incarnation as incarnationOf, type NodeId } from '#model/ids.ts';
import {
  type Context,
  healthy,
  inTime,
  type Member,
  markKnown,
  monitorsOf,
  newMember,
  RETURN_GRACE_MS,
  returned,
  send,
  setHealth,
  setStatus,
  isGone,
  vouched,
} from './context.ts';
import { agreement, ownEvidence } from './evidence.ts';
import { answerWaiters, inquire, refreshAccusers, setClaim, showClaims } from './probing.ts';
import { neighboursOf, ringOf } from './monitors.ts';
import { announce, selfUpdate } from './dissemination.ts';
import { relayArrival, relayDeath, relaySuspicion, report } from './relay.ts';
import { type SuspicionResult, verdictOn } from './suspicion.ts';
import type { MembershipEvent, MemberUpdate } from './types.ts';

// Applies other members' updates (SWIM 4.1, 4.2), declares deaths, and tracks the admitted set. A higher incarnation (a
// member's refutation counter) always wins; at equal ones, alive < suspect, agent-down < dead < left. Departures: a
// sign of life within the ack timeout outweighs an accusation, and otherwise a new one starts a local inquiry.

export function takeUpdates(ctx: Context, from: NodeId, updates: readonly MemberUpdate[]): void {
  for (const msg of updates) {
    if (msg.id === ctx.self) onSelfReport(ctx, from, msg);
    else {
      const member = ctx.members.get(msg.id);
      if (member === undefined) ctx.ignored++;
      else take(ctx, member, from, msg);
    }
  }
}

export function raiseIncarnation(ctx: Context, above: Incarnation): void {
  ctx.incarnation = incarnationOf(Math.max(ctx.incarnation, above) + 1);
  ctx.out.push({ type: 'incarnation', incarnation: ctx.incarnation });
}

function onSelfReport(ctx: Context, from: NodeId, msg: MemberUpdate): void {
  if (msg.incarnation < ctx.incarnation || (msg.status === 'alive' && msg.incarnation === ctx.incarnation)) return;
  raiseIncarnation(ctx, msg.incarnation);
  // A peer returning from a partition accuses all others, which is no evidence of bad local health.
  const accusers = msg.accusers.length > 0 ? msg.accusers : [from];
  if (accusers.some((accuser) => !returned(ctx, accuser))) setHealth(ctx, ctx.health + 1);
  if (msg.status === 'agent-down') ctx.spread.add(ctx.self);
  else announce(ctx, ctx.self, [selfUpdate(ctx, 'alive')]);
}

function take(ctx: Context, member: Member, from: NodeId, msg: MemberUpdate): void {
  if (msg.incarnation < member.view.incarnation) return;
  const isFirst = member.view.incarnation === 0 && msg.incarnation > 0;
  const news = msg.incarnation > member.view.incarnation || !member.known;
  markKnown(ctx, member, `named by ${from}`);
  if (msg.status === 'alive') {
    if (news) markAlive(ctx, member, msg.incarnation, from);
    if (isFirst) relayArrival(ctx, member);
    return;
  }
  if (msg.incarnation > member.view.incarnation) forgetClaims(member, ctx, msg.incarnation);
  else if (isGone(member.view.status)) {
    if (member.view.status === 'dead' && msg.status === 'left')
      markGone(ctx, member, 'left', [`left, reported by ${from}`]);
    return;
  }
  switch (msg.status) {
    case 'left':
      markGone(ctx, member, 'left', [`left, reported by ${from}`]);
      break;
    case 'dead':
      onDeadReport(ctx, member, from, msg);
      break;
    case 'suspect':
    case 'agent-down':
      onClaim(ctx, member, from, msg, msg.status);
  }
}

/** The member has announced, directly or through others, that it is alive at this incarnation. */
export function markAlive(ctx: Context, member: Member, incarnation: Incarnation, from: NodeId): void {
  const wasGone = isGone(member.view.status);
  if (incarnation > member.view.incarnation) forgetClaims(member, ctx, incarnation);
  if (member.view.status !== 'alive') {
    if (!member.view.connected) member.view.hint = 'none';
    const grace = member.view.connected ? 0 : wasGone ? RETURN_GRACE_MS : ctx.config.ackTimeoutMs;
    member.nextProbeAt = ctx.now + Math.max(ctx.probeIntervalMs, grace);
    member.pingDeadline = undefined;
  }
  setStatus(ctx, member, 'alive', [`incarnation ${incarnation}, reported by ${from === member.id ? 'itself' : from}`]);
  ctx.spread.add(member.id);
}

/** A new incarnation voids all claims about the old one, and ends an inquiry that led to this peer's claim. */
function forgetClaims(member: Member, ctx: Context, incarnation: Incarnation): void {
  member.view.incarnation = incarnation;
  member.claims.clear();
  member.view.accusers = [];
  member.deathAt = undefined;
  if (!ctx.accused.delete(member)) return;
  member.check = undefined;
  member.nextProbeAt = ctx.now + ctx.probeIntervalMs;
}

function onClaim(ctx: Context, member: Member, from: NodeId, msg: MemberUpdate, kind: 'suspect' | 'agent-down'): void {
  let news = false;
  const accusers = msg.accusers.length > 0 ? msg.accusers : [from];
  for (const accuser of accusers) {
    if (accuser === ctx.self || accuser === member.id || !ctx.members.has(accuser)) continue;
    const old = member.claims.get(accuser);
    // Only the accuser itself repeats or changes its claim; a relayed one may be older than what we have.
    if (old !== undefined && accuser !== from) continue;
    if (old?.kind !== kind) news = true;
    setClaim(ctx, member, accuser, kind);
  }
  if (news && kind === 'suspect') relaySuspicion(ctx, member, msg);
  if (news) ctx.spread.add(member.id);
  else if (member.view.status !== 'alive') return;
  if (healthy(ctx, member)) return;
  // For a slow agent, wait for the local probe as long as it may still succeed.
  if (kind === 'agent-down' ? !inTime(ctx, member) : !vouched(ctx, member, from))
    showClaims(ctx, member, () => [`reported by ${from}: ${kind}`]);
  if (news && member.monitored) inquire(ctx, member);
}

function onDeadReport(ctx: Context, member: Member, from: NodeId, msg: MemberUpdate): void {
  // The agent-down claim lasts until a round of supervisor probes fails, however far apart the rounds are.
  const bootAnswersUs = member.claims.get(ctx.self)?.kind === 'agent-down';
  if (!vouched(ctx, member, from) && !bootAnswersUs) {
    const accusedBy = msg.accusers.length > 0 ? `, accused by ${msg.accusers.join(', ')}` : '';
    markGone(ctx, member, 'dead', [`declared dead by ${from}${accusedBy}`, ...ownEvidence(ctx, member)], msg.accusers);
    return;
  }
  // Local evidence contradicts the report: forward it to the member, so that it refutes.
  send(ctx, member.id, { type: 'updates', updates: [msg] });
  if (member.view.connected && member.pingDeadline === undefined) member.nextProbeAt = ctx.now;
}

function markGone(
  ctx: Context,
  member: Member,
  status: 'dead' | 'left',
  evidence: readonly string[],
  accusers: readonly NodeId[] = [],
): void {
  member.check = undefined;
  member.pingDeadline = undefined;
  member.deathAt = undefined;
  member.claims.clear();
  ctx.accused.delete(member);
  answerWaiters(ctx, member, false);
  // TCP would retransmit at ever longer intervals, delaying traffic for seconds after a partition heals.
  if ((status === 'dead' && member.view.connected) || member.isSuspended)
    ctx.out.push({ type: 'hang-up', peer: member.id });
  member.view.accusers = accusers;
  setStatus(ctx, member, status, evidence);
  if (status === 'dead') relayDeath(ctx, member);
  ctx.spread.add(member.id);
}

/** Re-evaluates this peer's suspicions after each step, since any member's status can affect a verdict. */
export function weighAccused(ctx: Context): void {
  for (const member of ctx.accused) {
    if (member.claims.get(ctx.self)?.kind !== 'suspect') continue;
    const verdict = verdictOn(ctx, member);
    member.deathAt = verdict.deathAt;
    if (verdict.deathAt !== undefined && ctx.now >= verdict.deathAt) declareDead(ctx, member, verdict);
    else showClaims(ctx, member, () => ownEvidence(ctx, member));
  }
}

function declareDead(ctx: Context, member: Member, verdict: SuspicionResult): void {
  markGone(ctx, member, 'dead', [...ownEvidence(ctx, member), agreement(verdict)], verdict.agree);
  report(ctx, member);
}

/** Replaces the admitted set and returns the new ids. Removed members are forgotten, with their claims. */
export function setPeers(ctx: Context, event: Extract<MembershipEvent, { type: 'peers' }>, graceMs: number): NodeId[] {
  const admitted = new Set(event.peers);
  admitted.delete(ctx.self);
  for (const member of [...ctx.members.values()]) {
    if (admitted.has(member.id)) continue;
    ctx.members.delete(member.id);
    ctx.views.delete(member.id);
    ctx.active.delete(member);
    ctx.accused.delete(member);
    ctx.unpublished.delete(member);
    ctx.spread.forget(member.id);
    for (const other of ctx.members.values()) if (other.claims.delete(member.id)) refreshAccusers(ctx, other);
  }
  const added: NodeId[] = [];
  for (const id of admitted) {
    if (ctx.members.has(id)) continue;
    const member = newMember(ctx, id, graceMs);
    ctx.members.set(id, member);
    ctx.views.set(id, member.view);
    added.push(id);
  }
  ctx.fullMesh = ctx.members.size < ctx.config.fullMeshPeers;
  ctx.ring = ctx.fullMesh ? [] : ringOf([ctx.self, ...ctx.members.keys()]);
  assignWatches(ctx);
  return added;
}

/**
 * Chooses the members to monitor: all, or the ring neighbours. The ring skips the dead, so a member that lost all its
 * monitors in one partition is still detected. Dead neighbours stay monitored in case they return.
 */
export function assignWatches(ctx: Context): void {
  const { monitors, probeIntervalMs } = ctx.config;
  ctx.ringChanged = false;
  const near = ctx.fullMesh ? [...ctx.members.keys()] : monitorsOf(ctx, ctx.self);
  const watched = new Set(ctx.fullMesh ? near : [...near, ...neighboursOf(ctx.self, ctx.ring, monitors)]);
  // Keeps this peer's probe rate constant, in a full mesh too. More monitors per member make up for it.
  ctx.probeIntervalMs = probeIntervalMs * Math.max(1, near.length / 4);
  const isUnchanged = watched.size === ctx.monitored.length && ctx.monitored.every((id) => watched.has(id));
  if (isUnchanged) return;
  for (const id of new Set([...ctx.monitored, ...watched])) {
    const member = ctx.members.get(id);
    if (member === undefined || member.monitored === watched.has(id)) continue;
    member.monitored = !member.monitored;
    if (!member.monitored) continue;
    ctx.active.add(member);
    const grace = member.view.connected ? 0 : RETURN_GRACE_MS;
    member.nextProbeAt = Math.max(member.nextProbeAt, ctx.now + grace + ctx.rng.int(0, probeIntervalMs));
  }
  ctx.monitored = [...watched];
}

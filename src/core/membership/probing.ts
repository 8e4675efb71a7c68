import type { Incarnation, MonoMs, NodeId } from '#model/ids.ts';
import {
  ackTimeoutMs,
  agentGone,
  bootTimeoutMs,
  type Check,
  type Claim,
  type Context,
  claimTtlMs,
  DIAL_EVERY_MS,
  healthy,
  INDIRECT_EVERY_MS,
  inTime,
  MAX_BOOT_TEST_PAUSE_MS,
  MAX_WAITERS,
  type Member,
  markKnown,
  monitorsOf,
  probePauseMs,
  send,
  setHealth,
  setStatus,
  isGone,
  UNPROBED_SILENCE_MS,
  windowMs,
} from './context.ts';
import { nextDelayMs, ownDelayMs } from './delay.ts';
import { ownEvidence } from './evidence.ts';
import { announce, piggyback, updatesOf } from './dissemination.ts';
import { report } from './relay.ts';

// Probing one member (SWIM 3.1). A missed ack starts an inquiry (`check`), which probes the member's supervisor
// (`boot`), asks other members to probe, and dials if disconnected. It lasts until the agent shows a sign of life, and
// meanwhile yields a claim (an accusation): agent-down while the supervisor answers, suspect while both are silent.

/** Records a direct sign of life of the agent, which ends any inquiry. */
export function hear(ctx: Context, member: Member): void {
  const isMeasured = member.monitored && member.view.connected && !isGone(member.view.status);
  const lateMs = isMeasured && member.expectedAt !== undefined ? ctx.now - member.expectedAt : 0;
  member.observedDelayMs = nextDelayMs(member.observedDelayMs, ctx.now - (member.view.lastHeardAt ?? 0), lateMs);
  member.view.delayMs = Math.max(member.observedDelayMs, ownDelayMs(ctx.meanLateMs));
  member.nextProbeAt = ctx.now + probePauseMs(ctx, member);
  member.expectedAt = isMeasured ? member.nextProbeAt + ctx.config.lateTickMs : undefined;
  member.view.lastHeardAt = ctx.now as MonoMs;
  markKnown(ctx, member, 'first contact');
  member.pingDeadline = undefined;
  member.isPinged = false;
  if (member.view.connected) member.view.hint = 'none';
  answerWaiters(ctx, member, true);
  testBootProbe(ctx, member);
  if (member.check === undefined && member.view.status === 'alive') return;
  withdraw(ctx, member);
  if (!isGone(member.view.status)) setStatus(ctx, member, 'alive', ['answers again']);
}

/** Finds out, while the member is known to run, whether a probe reaches its supervisor. */
function testBootProbe(ctx: Context, member: Member): void {
  if (member.bootTest === undefined || !member.monitored || ctx.now < member.bootTest.at) return;
  const { pauseMs } = member.bootTest;
  member.bootTest = { at: ctx.now + pauseMs, pauseMs: Math.min(2 * pauseMs, MAX_BOOT_TEST_PAUSE_MS) };
  member.bootAttempts += 1;
  ctx.out.push({ type: 'probe-boot', peer: member.id, attempt: member.bootAttempts });
}

/** Records a sign of life from other traffic. It postpones the next ping only if there are no updates to piggyback. */
export function overhear(ctx: Context, member: Member): void {
  const { nextProbeAt } = member;
  hear(ctx, member);
  if (ctx.accused.size > 0 || ctx.spread.size > 0) member.nextProbeAt = nextProbeAt;
}

/** Ends the inquiry. This peer's claim is withdrawn and sent to the member, which then refutes it everywhere. */
function withdraw(ctx: Context, member: Member): void {
  member.check = undefined;
  member.deathAt = undefined;
  if (!ctx.accused.delete(member)) return;
  send(ctx, member.id, { type: 'updates', updates: updatesOf(member) });
  member.claims.delete(ctx.self);
  refreshAccusers(ctx, member);
}

export function ping(ctx: Context, member: Member): void {
  ctx.seq += 1;
  send(ctx, member.id, { type: 'ping', seq: ctx.seq, incarnation: ctx.incarnation, updates: piggyback(ctx, member) });
}

export function probe(ctx: Context, member: Member): void {
  member.nextProbeAt = ctx.now + ctx.probeIntervalMs + member.slackMs;
  if (isGone(member.view.status)) {
    member.nextProbeAt = ctx.now + 5 * ctx.probeIntervalMs;
    ping(ctx, member);
  } else if (member.view.connected) {
    member.pingDeadline ??= ctx.now + ackTimeoutMs(ctx);
    ping(ctx, member);
  } else inquire(ctx, member);
}

/** Sends nearly due pings during another wake-up, such as a heartbeat: a wake-up costs more than a message. */
export function probeEarly(ctx: Context): void {
  if (!ctx.fullMesh) return;
  for (const member of ctx.active) {
    const isWaiting = member.isPinged && member.check === undefined && member.pingDeadline === undefined;
    if (
      isWaiting &&
      member.monitored &&
      member.view.status === 'alive' &&
      member.nextProbeAt - ctx.now <= ctx.probeIntervalMs / 6
    )
      probe(ctx, member);
  }
}

export function inquire(ctx: Context, member: Member): void {
  if (member.check !== undefined || isGone(member.view.status)) return;
  // A ping in flight keeps its deadline. A closed or refused connection needs none: see `agentGone`.
  const deadline = member.view.connected
    ? (member.pingDeadline ?? ctx.now + ackTimeoutMs(ctx))
    : ctx.now + ackTimeoutMs(ctx);
  member.pingDeadline = undefined;
  member.check = {
    agentDeadline: deadline + member.view.delayMs,
    windowEnd: ctx.now + windowMs(ctx, member),
    boot: 'unknown',
    firstAttempt: member.bootAttempts + 1,
    sent: 0,
    bootNextAt: ctx.now,
    indirectNextAt: ctx.now,
    dialNextAt: ctx.now,
    firstSeq: ctx.seq + 1,
    asked: [],
    foundNothing: new Set(),
  };
  ctx.active.add(member);
  advance(ctx, member, member.check);
}

/** Sends the inquiry's probes that are due, then evaluates it. */
export function advance(ctx: Context, member: Member, check: Check): void {
  if (ctx.now >= check.bootNextAt) {
    if (check.sent === 0) reachOut(ctx, member, check);
    if (check.sent < ctx.config.bootProbeAttempts) {
      check.sent += 1;
      check.bootNextAt = ctx.now + bootTimeoutMs(ctx, member);
      member.bootAttempts += 1;
      ctx.out.push({ type: 'probe-boot', peer: member.id, attempt: member.bootAttempts });
    } else {
      check.boot = 'silent';
      nextRound(ctx, member, check);
    }
  }
  judge(ctx, member);
}

/** The connection closed during an inquiry: dials now, and probes the supervisor unless a round is under way. */
export function onClosedDuringCheck(ctx: Context, member: Member, check: Check): void {
  check.dialNextAt = ctx.now;
  if (check.sent === 0) check.bootNextAt = ctx.now;
  else {
    check.dialNextAt = ctx.now + DIAL_EVERY_MS;
    ctx.out.push({ type: 'dial', peer: member.id });
  }
  advance(ctx, member, check);
}

function nextRound(ctx: Context, member: Member, check: Check): void {
  const long = member.view.status === 'agent-down' && ctx.now - member.view.since > ctx.config.agentDownMs;
  check.sent = 0;
  check.bootNextAt = ctx.now + ctx.probeIntervalMs * (long ? 5 : 1);
}

/** Tries to reach the agent: a ping or a dial, and indirect probes through other members. */
function reachOut(ctx: Context, member: Member, check: Check): void {
  if (member.view.connected) ping(ctx, member);
  else if (ctx.now >= check.dialNextAt) {
    check.dialNextAt = ctx.now + DIAL_EVERY_MS;
    ctx.out.push({ type: 'dial', peer: member.id });
  }
  if (ctx.now < check.indirectNextAt) return;
  check.indirectNextAt = ctx.now + INDIRECT_EVERY_MS;
  const able: NodeId[] = [];
  for (const id of ctx.connected) {
    const peer = ctx.members.get(id);
    if (peer !== undefined && peer !== member && peer.view.status === 'alive' && !agentGone(ctx, peer)) able.push(id);
  }
  // These are connected to it. Any other would have to dial it, and handshakes slow a busy member further.
  const near = ctx.fullMesh ? [] : [...monitorsOf(ctx, member.id), ...ctx.voters];
  const helpers = ctx.rng
    .shuffle(able)
    .sort((a, b) => Number(near.includes(b)) - Number(near.includes(a)))
    .slice(0, ctx.config.indirectProbes);
  for (const to of helpers) {
    ctx.seq += 1;
    send(ctx, to, { type: 'ping-req', seq: ctx.seq, target: member.id });
  }
  check.asked = helpers;
  check.foundNothing.clear();
}

export function bootAnswered(ctx: Context, member: Member, attempt: number): void {
  member.bootHeardAt = ctx.now;
  member.bootTest = undefined;
  const check = member.check;
  if (check === undefined || attempt < check.firstAttempt) return;
  check.boot = 'answered';
  nextRound(ctx, member, check);
  judge(ctx, member);
}

/** Makes a claim once the agent is gone and the window is over. Agent-down with a refused port needs no window. */
export function judge(ctx: Context, member: Member): void {
  const check = member.check;
  if (check === undefined || check.boot === 'unknown' || !agentGone(ctx, member)) return;
  if (check.boot === 'answered') {
    if (member.view.hint === 'refused' || ctx.now >= check.windowEnd) claim(ctx, member, 'agent-down');
  } else if (ctx.now >= check.windowEnd) claim(ctx, member, 'suspect');
}

function claim(ctx: Context, member: Member, kind: Claim['kind']): void {
  const own = member.claims.get(ctx.self);
  if (own?.kind === kind) {
    own.at = ctx.now;
    return;
  }
  setClaim(ctx, member, ctx.self, kind);
  ctx.accused.add(member);
  member.deathAt = undefined;
  // A power cut closes no connection and refuses none. That was the agent or a relay, so allow for a restart.
  member.unprobedUntil = ctx.now + (member.view.hint === 'none' ? UNPROBED_SILENCE_MS : ctx.config.agentDownMs);
  noticeIsolation(ctx, member);
  showClaims(ctx, member, () => ownEvidence(ctx, member));
  // A merely slow agent is reported on the next pings. When all machines are short of CPU, broadcasting every slow
  // answer and its refutation would use up the rest.
  if (kind === 'agent-down' && member.view.hint === 'none') ctx.spread.add(member.id);
  // Others accept a changed claim only from the accuser itself, so only a first suspicion goes through the master.
  else if (kind === 'suspect' && own === undefined) report(ctx, member);
  else announce(ctx, member.id, updatesOf(member));
}

/** If no member was heard recently, the fault is probably local (replaces Lifeguard's missing nacks, IV-A). */
function noticeIsolation(ctx: Context, member: Member): void {
  if (ctx.now < ctx.isolatedAt + 1000) return;
  let others = 0;
  for (const peer of ctx.members.values()) {
    if (peer === member || isGone(peer.view.status)) continue;
    others++;
    if (peer.view.lastHeardAt !== undefined && ctx.now - peer.view.lastHeardAt <= ctx.config.ackTimeoutMs) return;
  }
  if (others < 2) return;
  ctx.isolatedAt = ctx.now;
  setHealth(ctx, ctx.health + 1);
}

/** Records or repeats a claim at the member's present incarnation. */
export function setClaim(ctx: Context, member: Member, accuser: NodeId, kind: Claim['kind']): void {
  const old = member.claims.get(accuser);
  if (old?.kind === kind) old.at = ctx.now;
  else {
    const incarnation: Incarnation = member.view.incarnation;
    member.claims.set(accuser, { kind, incarnation, firstAt: ctx.now, at: ctx.now });
  }
  refreshAccusers(ctx, member);
}

export function refreshAccusers(ctx: Context, member: Member): void {
  const ids: NodeId[] = [];
  for (const [accuser, claim] of member.claims) if (ctx.now - claim.at <= claimTtlMs(ctx)) ids.push(accuser);
  member.view.accusers = ids;
}

/** Derives the status from the claims. A local sign of life outweighs others' claims; agent-down outweighs suspect. */
export function showClaims(ctx: Context, member: Member, evidence: () => readonly string[]): void {
  if (isGone(member.view.status)) return;
  const own = member.claims.get(ctx.self)?.kind;
  if (own === undefined && (healthy(ctx, member) || (member.view.delayMs > 0 && inTime(ctx, member)))) return;
  let agentDown = own === 'agent-down';
  let suspect = own === 'suspect';
  for (const [accuser, claim] of member.claims) {
    if (accuser === ctx.self || ctx.now - claim.at > claimTtlMs(ctx)) continue;
    if (claim.kind === 'agent-down') agentDown = true;
    else suspect = true;
  }
  if (agentDown) setStatus(ctx, member, 'agent-down', evidence());
  else if (suspect) setStatus(ctx, member, 'suspect', evidence());
}

/** Handles the answer to an indirect probe (ping-req) that this peer requested. */
export function helperAnswered(
  ctx: Context,
  member: Member,
  from: NodeId,
  answer: { seq: number; agent: boolean; boot: boolean },
): void {
  const check = member.check;
  if (check === undefined || answer.seq < check.firstSeq) return;
  if (answer.agent) {
    member.reachedAt = ctx.now;
    member.expectedAt = undefined;
    member.nextProbeAt = ctx.now + ctx.probeIntervalMs + member.slackMs;
    withdraw(ctx, member);
    if (!isGone(member.view.status)) setStatus(ctx, member, 'alive', [`reached through ${from}`]);
  } else if (answer.boot) {
    setClaim(ctx, member, from, 'agent-down');
    showClaims(ctx, member, () => [...ownEvidence(ctx, member), `supervisor answers ${from}`]);
  } else check.foundNothing.add(from);
}

/** Probes for another peer. Answers at the agent's next sign of life, or after half the requester's window. */
export function helpProbe(ctx: Context, member: Member, from: NodeId, seq: number): void {
  if (member.waiters.length >= MAX_WAITERS) return;
  if (member.waiters.length === 0) {
    member.waitersSince = ctx.now;
    member.waitersUntil = ctx.now + (ctx.config.bootProbeTimeoutMs * ctx.config.bootProbeAttempts) / 2;
    ctx.active.add(member);
    member.bootAttempts += 1;
    ctx.out.push({ type: 'probe-boot', peer: member.id, attempt: member.bootAttempts });
    if (member.view.connected) ping(ctx, member);
    else if (member.check === undefined) ctx.out.push({ type: 'dial', peer: member.id });
  }
  member.waiters.push({ from, seq });
}

export function answerWaiters(ctx: Context, member: Member, agent: boolean): void {
  if (member.waiters.length === 0) return;
  const boot = member.bootHeardAt >= member.waitersSince;
  const waiters = member.waiters;
  member.waiters = [];
  for (const waiter of waiters)
    send(ctx, waiter.from, { type: 'ping-req-ack', seq: waiter.seq, target: member.id, agent, boot });
}

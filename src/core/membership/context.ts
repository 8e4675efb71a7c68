import type { Incarnation, MonoMs, NodeId } from '../../model/ids.ts';
import type { Rng } from '../../model/random.ts';
import { neighboursOf, type Ring } from './monitors.ts';
import type { Spread } from './spread.ts';
import type { MemberStatus, MembershipConfig, MembershipEffect, MembershipMessage, MemberView } from './types.ts';

// What the parts of this module share: the members, and the turn under way (its time and its effects).

/** Somebody's word that a member is silent to it. Valid for the incarnation it names, and counted while it is repeated. */
export interface Claim {
  readonly kind: 'suspect' | 'agent-down';
  readonly incarnation: Incarnation;
  readonly firstAt: number;
  at: number;
}

/** An inquiry into a silent member: agent (directly and through others) and boot. Ends with a sign of life of the agent. */
export interface Check {
  /** The agent counts as gone from here on (earlier when its connection closed). */
  agentDeadline: number;
  /** Until here an answer through others may still come. */
  windowEnd: number;
  boot: 'unknown' | 'answered' | 'silent';
  /** First attempt whose answer counts, attempts of the present round (0: between rounds), next attempt or verdict. */
  firstAttempt: number;
  sent: number;
  bootNextAt: number;
  indirectNextAt: number;
  dialNextAt: number;
  /** First ping-req whose answer counts; who was asked; who found nothing. */
  firstSeq: number;
  asked: readonly NodeId[];
  readonly foundNothing: Set<NodeId>;
}

/** A ping-req of another peer that waits for the outcome of this peer's own probe. */
export interface Waiter {
  readonly from: NodeId;
  readonly seq: number;
}

export type MutableView = { -readonly [K in keyof MemberView]: MemberView[K] };

export interface Member {
  readonly id: NodeId;
  readonly view: MutableView;
  /** Anything was ever heard of it, directly or from others (an admitted peer may not have started yet). */
  known: boolean;
  monitored: boolean;
  /** Of a pair, the higher id pings a little later, so that one ping serves both. */
  readonly slackMs: number;
  nextProbeAt: number;
  /** Its last sign of life was the answer to a ping of this peer's, whose turn it is to ping. */
  isPinged: boolean;
  /** Its part of `view.delayMs`. The other is this peer's own. */
  observedDelayMs: number;
  /** When its next sign of life is expected. Undefined if a gap would say nothing about its speed. */
  expectedAt: number | undefined;
  /** Unanswered ping. */
  pingDeadline: number | undefined;
  check: Check | undefined;
  readonly claims: Map<NodeId, Claim>;
  /** Not declared dead before (a local stall just ended). */
  notBefore: number;
  /** When it will be dead unless something changes; undefined: not on present evidence. */
  deathAt: number | undefined;
  bootAttempts: number;
  bootHeardAt: number;
  /** Until its supervisor has answered once since the agent connected: the next test of the probe, and the pause after it. */
  bootTest: { readonly at: number; readonly pauseMs: number } | undefined;
  /** While `bootTest` is set: not declared dead before. */
  unprobedUntil: number;
  reachedAt: number;
  waiters: Waiter[];
  waitersSince: number;
  waitersUntil: number;
  /** What this peer reported of it goes on the topic then, unless somebody has published its death. */
  gossipAt: number | undefined;
}

export interface Context {
  readonly self: NodeId;
  readonly config: MembershipConfig;
  readonly rng: Rng;
  readonly members: Map<NodeId, Member>;
  readonly views: Map<NodeId, MemberView>;
  /** Open connections, also to peers not (yet) admitted here. */
  readonly connected: Set<NodeId>;
  readonly accused: Set<Member>;
  /** Members with a deadline: monitored, under inquiry, or asked for by others. */
  readonly active: Set<Member>;
  readonly spread: Spread;
  now: number;
  out: MembershipEffect[];
  incarnation: Incarnation;
  fullMesh: boolean;
  /** Beyond the full mesh: this peer and all members, as they stand on the ring. */
  ring: Ring;
  /** The members that this peer probes. A new array when it changes. */
  monitored: readonly NodeId[];
  /** The master, where it publishes deaths for everybody. */
  readonly relay: () => NodeId | null;
  /** On the relay: deaths and arrivals still to be published, and the earliest time for that. */
  readonly unpublished: Set<Member>;
  publishAt: number;
  /** Somebody has died, left or come back in this step. */
  ringChanged: boolean;
  probeIntervalMs: number;
  seq: number;
  /** Lifeguard's local health multiplier minus one: 0 = healthy. */
  health: number;
  healthAt: number;
  meanLateMs: number;
  isolatedAt: number;
  /** Updates and messages about or from peers that are not admitted. */
  ignored: number;
}

/** A member not heard of since its admission (or our start) is not looked into before. */
export const FIRST_CONTACT_MS = 2000;
/** A member that returned by word of others has this long to connect before it is looked into. */
export const RETURN_GRACE_MS = 500;
/** What a member that was dead says of others is doubted for so long after its return. */
export const RETURN_DOUBT_MS = 2000;
/** Between two attempts to dial, or to reach through others, a member under inquiry. */
export const DIAL_EVERY_MS = 400;
export const INDIRECT_EVERY_MS = 1000;
/** Peers a change is sent to directly; the rest hear of it by gossip and piggyback. */
export const DIRECT_FANOUT = 64;
/** The relay publishes deaths at most this often. A monitor waits this long for it before it publishes by itself. */
export const RELAY_EVERY_MS = 100;
export const RELAY_WAIT_MS = 500;
/** Waiting ping-reqs about one member. */
export const MAX_WAITERS = 16;
/** One step of local health is won back in this time without trouble. */
export const HEALTH_STEP_MS = 500;
/** Whole lists are exchanged with a random peer this often, should an update have been lost; more seldom the longer they are. */
export const SYNC_EVERY_MS = 10_000;
export const SYNC_PER_PEER_MS = 1_000;

/** The pause doubles with each test that gets no answer, as behind NAT or a firewall. */
export const FIRST_BOOT_TEST: Member['bootTest'] = { at: 0, pauseMs: 100 };
export const MAX_BOOT_TEST_PAUSE_MS = 60_000;
/** A silent agent whose supervisor cannot be probed may only be stalled: it has this long to answer again. */
export const UNPROBED_SILENCE_MS = 2000;

export function newMember(ctx: Context, id: NodeId): Member {
  return {
    id,
    view: {
      id,
      status: 'alive',
      incarnation: 0 as Incarnation,
      since: ctx.now as MonoMs,
      lastHeardAt: undefined,
      delayMs: 0,
      accusers: [],
      connected: false,
      hint: 'none',
    },
    known: false,
    monitored: false,
    slackMs: ctx.self < id ? 0 : Math.ceil(ctx.config.probeIntervalMs / 10),
    nextProbeAt: ctx.now + FIRST_CONTACT_MS + ctx.rng.int(0, ctx.config.probeIntervalMs),
    isPinged: false,
    observedDelayMs: 0,
    expectedAt: undefined,
    pingDeadline: undefined,
    check: undefined,
    claims: new Map(),
    notBefore: 0,
    deathAt: undefined,
    bootAttempts: 0,
    bootHeardAt: Number.NEGATIVE_INFINITY,
    bootTest: FIRST_BOOT_TEST,
    unprobedUntil: 0,
    reachedAt: Number.NEGATIVE_INFINITY,
    waiters: [],
    waitersSince: 0,
    waitersUntil: 0,
    gossipAt: undefined,
  };
}

/** Lifeguard LHA-Probe (section IV-A): a peer in trouble gives the others more time. */
export const ackTimeoutMs = (ctx: Context): number => ctx.config.ackTimeoutMs * (1 + ctx.health);
/** The attempts share the member's allowance. They run beside the wait for its agent, so it is not spent twice. */
export const bootTimeoutMs = (ctx: Context, m: Member): number =>
  ctx.config.bootProbeTimeoutMs * (1 + ctx.health) + m.view.delayMs / ctx.config.bootProbeAttempts;
/** All boot attempts, and as long for answers through others. */
export const windowMs = (ctx: Context, m: Member): number => bootTimeoutMs(ctx, m) * ctx.config.bootProbeAttempts;
/** A claim not repeated (every ping carries it) for this long no longer counts towards a death. */
export const claimTtlMs = (ctx: Context): number => 2 * (ctx.config.suspicionMaxMs + ctx.probeIntervalMs);

export function send(ctx: Context, to: NodeId, message: MembershipMessage): void {
  if (ctx.connected.has(to)) ctx.out.push({ type: 'send', to, message });
}

/** The agent does not answer: its connection closed and did not come back, or a ping ran out. */
export function agentGone(ctx: Context, m: Member): boolean {
  if (m.check === undefined) return false;
  return ctx.now >= m.check.agentDeadline || (!m.view.connected && m.view.hint !== 'none');
}

/** Its agent was heard just now, by this peer itself or, for this peer, by another. */
export function healthy(ctx: Context, m: Member): boolean {
  if (agentGone(ctx, m)) return false;
  if (ctx.now - m.reachedAt <= ctx.config.ackTimeoutMs) return true;
  return (
    m.view.connected && m.view.lastHeardAt !== undefined && ctx.now - m.view.lastHeardAt <= ctx.config.ackTimeoutMs
  );
}

/**
 * Whether what `from` says of the silence or death of `m` has to wait for what our own probe finds: `m` was heard here just
 * now. A peer that itself was dead until a moment ago speaks from the far side of a cut that has healed and holds everybody
 * for dead: against its word it is enough that no probe of ours can have run out yet.
 */
export function vouched(ctx: Context, m: Member, from: NodeId): boolean {
  if (agentGone(ctx, m)) return false;
  if (healthy(ctx, m)) return true;
  return returned(ctx, from) && m.monitored && inTime(ctx, m);
}

/** Connected, and heard so lately that no probe of ours can have run out. */
export function inTime(ctx: Context, m: Member): boolean {
  if (agentGone(ctx, m) || !m.view.connected || m.view.lastHeardAt === undefined) return false;
  return ctx.now - m.view.lastHeardAt <= ctx.probeIntervalMs + m.slackMs + ackTimeoutMs(ctx) + m.view.delayMs;
}

/** It is dead here, or came, or came back, a moment ago. */
export function returned(ctx: Context, id: NodeId): boolean {
  const peer = ctx.members.get(id);
  return peer !== undefined && (settled(peer.view.status) || ctx.now - peer.view.since < RETURN_DOUBT_MS);
}

export const settled = (status: MemberStatus): boolean => status === 'dead' || status === 'left';

/** Who watches `id` beyond the full mesh. The ring closes over the dead. */
export const monitorsOf = (ctx: Context, id: NodeId): NodeId[] =>
  neighboursOf(id, ctx.ring, ctx.config.monitors, (other) => !settled(ctx.views.get(other)?.status ?? 'alive'));

export function setStatus(ctx: Context, m: Member, to: MemberStatus, evidence: readonly string[]): void {
  const from = m.view.status;
  if (from === to) return;
  if (settled(from) !== settled(to)) ctx.ringChanged = true;
  m.view.status = to;
  m.view.since = ctx.now as MonoMs;
  const { incarnation, accusers } = m.view;
  ctx.out.push({ type: 'changed', change: { id: m.id, from, to, incarnation, accusers, evidence } });
}

/** The first word of an admitted member. */
export function meet(ctx: Context, m: Member, evidence: string): void {
  if (m.known) return;
  m.known = true;
  const { id, incarnation, accusers } = m.view;
  const change = { id, from: 'unknown', to: 'alive', incarnation, accusers, evidence: [evidence] } as const;
  ctx.out.push({ type: 'changed', change });
}

export function setHealth(ctx: Context, score: number): void {
  ctx.health = Math.max(0, Math.min(ctx.config.maxLocalHealth, score));
  ctx.healthAt = ctx.now + HEALTH_STEP_MS;
}

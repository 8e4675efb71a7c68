import type { NodeId } from '#model/ids.ts';
import { agentGone, type Context, claimTtlMs, type Member, monitorsOf, isGone } from './context.ts';
import type { MembershipConfig } from './types.ts';

// When a suspected member is declared dead (Lifeguard IV-B). With C of K expected confirmations, the timeout is max -
// (max - min) log(C + 1) / log(K + 1). Departures: one confirmation is required if any peer could give it; K is at most
// 2, since every accuser has also probed the member's supervisor (`boot`) and asked other peers.

/** The number of confirmations that gives the shortest timeout, if that many peers can confirm. */
const CONFIRMATIONS = 2;

/** `expected` is K, at least 1. */
export function suspicionTimeoutMs(config: MembershipConfig, confirmations: number, expected: number): number {
  const span = config.suspicionMaxMs - config.suspicionMinMs;
  const share = Math.log(Math.min(confirmations, expected) + 1) / Math.log(expected + 1);
  return Math.max(config.suspicionMinMs, config.suspicionMaxMs - span * share);
}

/** The state of a suspicion. `deathAt` is undefined if the evidence is insufficient. */
export interface SuspicionResult {
  readonly deathAt: number | undefined;
  /** This peer and the others whose accusation counts. */
  readonly agree: readonly NodeId[];
  /** The number of peers that could accuse, this one included. */
  readonly couldAccuse: number;
}

/** A peer's accusation counts only while that peer is alive and responsive. */
const canAccuse = (ctx: Context, peer: Member): boolean =>
  peer.known && peer.view.status === 'alive' && !agentGone(ctx, peer);

export function verdictOn(ctx: Context, member: Member): SuspicionResult {
  const own = member.claims.get(ctx.self);
  const agree: NodeId[] = [ctx.self];
  if (own?.kind !== 'suspect') return { deathAt: undefined, agree, couldAccuse: 1 };
  let firstAt = own.firstAt;
  let bootAnswersSomeone = false;
  for (const [accuser, claim] of member.claims) {
    const peer = ctx.members.get(accuser);
    if (peer === undefined || !canAccuse(ctx, peer) || ctx.now - claim.at > claimTtlMs(ctx)) continue;
    if (claim.kind === 'agent-down') bootAnswersSomeone = true;
    else {
      agree.push(accuser);
      firstAt = Math.min(firstAt, claim.firstAt);
    }
  }
  let able = 0;
  let othersLeft = false;
  for (const peer of otherMonitors(ctx, member)) {
    if (canAccuse(ctx, peer)) able++;
    if (!isGone(peer.view.status)) othersLeft = true;
  }
  const confirmations = agree.length - 1;
  const potential = Math.max(able, confirmations);
  const couldAccuse = 1 + potential;
  if (bootAnswersSomeone) return { deathAt: undefined, agree, couldAccuse };
  let waitMs: number;
  if (potential > 0) {
    if (confirmations === 0) return { deathAt: undefined, agree, couldAccuse };
    waitMs = suspicionTimeoutMs(ctx.config, confirmations, Math.min(CONFIRMATIONS, potential));
  } else if (othersLeft) {
    // Every peer that could confirm is silent too: this peer is probably partitioned off alone.
    waitMs = ctx.config.suspicionMaxMs;
  } else {
    // Two machines: no other peer to ask. A closed or refused connection counts as confirmation.
    waitMs = member.view.hint === 'none' ? suspicionTimeoutMs(ctx.config, 1, CONFIRMATIONS) : ctx.config.suspicionMinMs;
  }
  // The silence of a supervisor that has never answered is no evidence, so time takes its place.
  const unprobedUntil = member.bootTest === undefined ? 0 : member.unprobedUntil;
  return { deathAt: Math.max(firstAt + waitMs, unprobedUntil, member.notBefore), agree, couldAccuse };
}

/** The member's other monitors: all other members in a full mesh. */
function* otherMonitors(ctx: Context, member: Member): Iterable<Member> {
  if (ctx.fullMesh) {
    for (const peer of ctx.members.values()) if (peer !== member) yield peer;
    return;
  }
  for (const id of monitorsOf(ctx, member.id)) {
    const peer = ctx.members.get(id);
    if (peer !== undefined) yield peer;
  }
}

import { type LinksFact, MAX_LINKS, type NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { separatedWithout } from '../master/reach.ts';
import type { MemberView } from '../membership/types.ts';
import type { PeerContext } from './context.ts';

// Computes the `links` that this machine reports: members reached only through a relay, members not reached, and voters
// that lag behind its log. They guide the choice of voters and master, so errors cost availability, never safety. There
// is no timer: membership's probes cause ticks often enough.

const CHECK_EVERY_MS = 1000;
/** Checks in a row that must fail, so that a reconnection or a local stall is never reported. */
const FAILED_CHECKS = 4;
/** In a cluster too large for a full mesh, all peers dial a new voter at once, which takes longer. */
const FAILED_CHECKS_LARGE = 15;
/** A connection to a probed member that has carried nothing for this long works in one direction at most. */
const SILENT_MS = 3000;

export interface Links {
  /** Undefined if there is nothing to report, or if some member's release could not read it. */
  fact(): LinksFact | undefined;
  /** `relay`: undefined for a direct connection. The last relay is remembered while the peer is disconnected. */
  setPath(peer: NodeId, relay: NodeId | undefined): void;
  /** Closes silent connections through a suspect relay if another exists: awaiting its death would outlast a lease. */
  suspected(relay: NodeId): void;
  /** True when the fact has changed. */
  check(): boolean;
}

export function createLinks(
  ctx: PeerContext,
  parts: {
    readonly members: () => ReadonlyMap<NodeId, MemberView>;
    readonly monitored: () => readonly NodeId[];
    readonly facts: () => ReadonlyMap<NodeId, NodeFacts>;
  },
): Links {
  const relays = new Map<NodeId, NodeId>();
  /** Failed checks in a row, by member. */
  let unreached = new Map<NodeId, number>();
  let behind = new Map<NodeId, number>();
  /** The master's commit index and its voters' match indexes at the last check. */
  let before = { commit: 0, match: new Map<NodeId, number>() };
  let checkAt = 0;
  let fact: LinksFact | undefined;

  function isUnreached(id: NodeId): boolean {
    const member = parts.members().get(id);
    if (member?.status !== 'alive' && member?.status !== 'suspect') return false;
    if (!member.connected) return true;
    return ctx.now() - (member.lastHeardAt ?? 0) > SILENT_MS + member.delayMs && parts.monitored().includes(id);
  }

  /** Voters that lack entries which were committed at the last check, and have acknowledged nothing since. */
  function stuckVoters(): NodeId[] {
    const { role, commit, match, membership } = ctx.consensus();
    const voters =
      role === 'leader' ? membership.voters.filter((id) => parts.members().get(id)?.status === 'alive') : [];
    const last = before;
    before = { commit, match: new Map(voters.map((id) => [id, match.get(id) ?? 0])) };
    return [...before.match]
      .filter(([id, index]) => index < last.commit && index === last.match.get(id))
      .map(([id]) => id);
  }

  function check(): boolean {
    if (ctx.now() < checkAt) return false;
    checkAt = ctx.now() + CHECK_EVERY_MS;
    const isLarge = ctx.peerCount() > ctx.config.membership.fullMeshPeers;
    const wanted = isLarge ? ctx.consensus().membership.voters : parts.monitored();
    unreached = countFailures(unreached, wanted.filter(isUnreached));
    // Close a silent relayed connection, so that the transport tries another path.
    for (const [peer, count] of unreached)
      if (count > 1 && relays.has(peer) && parts.members().get(peer)?.connected) ctx.emit({ type: 'hang-up', peer });
    behind = countFailures(behind, stuckVoters());
    for (const peer of relays.keys()) if (!parts.members().has(peer)) relays.delete(peer);
    const persistent = (counts: ReadonlyMap<NodeId, number>): NodeId[] =>
      [...counts].filter(([, count]) => count >= (isLarge ? FAILED_CHECKS_LARGE : FAILED_CHECKS)).map(([id]) => id);
    const found: LinksFact = {
      relayed: [...relays].slice(0, MAX_LINKS).map(([peer, relay]) => ({ peer, relay })),
      unreached: persistent(unreached).slice(0, MAX_LINKS),
      behind: persistent(behind).slice(0, MAX_LINKS),
    };
    const next = Object.values(found).some((list) => list.length > 0) ? found : undefined;
    if (JSON.stringify(next) === JSON.stringify(fact)) return false;
    fact = next;
    return true;
  }

  function suspected(relay: NodeId): void {
    if (relays.size === 0) return;
    const members = [...parts.members().values()].filter(({ status }) => status === 'alive' || status === 'suspect');
    const alive = [ctx.self, ...members.map(({ id }) => id)];
    const groups = separatedWithout({ facts: parts.facts(), alive, voters: ctx.consensus().membership.voters }, relay);
    const left = groups.find((group) => group.includes(ctx.self)) ?? alive;
    for (const { id, connected, lastHeardAt = 0 } of members) {
      const isSilent = connected && ctx.now() - lastHeardAt > ctx.config.membership.ackTimeoutMs;
      if (relays.get(id) === relay && isSilent && left.includes(id)) ctx.emit({ type: 'hang-up', peer: id });
    }
  }

  return {
    suspected,
    fact: () => fact,
    setPath: (peer, relay) => void (relay === undefined ? relays.delete(peer) : relays.set(peer, relay)),
    check,
  };
}

const countFailures = (counts: ReadonlyMap<NodeId, number>, failed: readonly NodeId[]): Map<NodeId, number> =>
  new Map(failed.map((id) => [id, (counts.get(id) ?? 0) + 1]));

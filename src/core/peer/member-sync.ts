import type { MonoMs, NodeId } from '../../model/ids.ts';
import type { MembershipEvent, MemberView } from '../membership/types.ts';
import { type PeerContext, later } from './context.ts';
import type { Topology } from './topology.ts';

// Who is told of whom: consensus hears who lives and who learns, membership hears who is admitted and who votes, the
// transport hears whom to know and whom to stay connected to.

/** A fresh assignee or arrival that is no voter is sent the log directly for this long. */
const DIRECT_MS = 30_000;
/** Arrivals served so at the same time, for each learner that always is (`directLearners`); the others hear the leader in turn. */
const ARRIVALS = 4;

export interface MemberSync {
  voting(): NodeId[];
  tellHealth(): void;
  tellLearners(): void;
  tellMembership(): void;
  tellTransport(): void;
  /** Membership, learners and transport: the voters changed, or everything begins. */
  tellAll(): void;
  /** The leader gave this node a slot: it is to hear of it at once, voter or not. */
  serveDirectly(node: NodeId): void;
  /** Somebody has connected: it may lack much, and is to hear of it soon. */
  arrived(node: NodeId): void;
}

export function createMemberSync(
  ctx: PeerContext,
  parts: {
    readonly topology: Topology;
    readonly view: (id: NodeId) => MemberView | undefined;
    readonly monitored: () => readonly NodeId[];
    /** Further peers to be connected to, while there is no master. */
    readonly search: (ids: readonly NodeId[]) => readonly NodeId[];
    /** It reads this peer's log: not of another epoch of a recovered cluster. */
    readonly shares: (id: NodeId) => boolean;
    /** False while its disk is full or read-only: with fewer than three voters, commits must not wait for its copy. */
    readonly canStore: (id: NodeId) => boolean;
    readonly memberStep: (event: MembershipEvent) => void;
  },
): MemberSync {
  const { topology } = parts;
  const direct = new Map<NodeId, MonoMs>();

  const voting = (): NodeId[] => {
    const m = ctx.consensus().membership;
    return [...m.voters, ...(m.outgoing ?? [])];
  };

  const leads = (): boolean => ctx.consensus().role === 'leader';
  // Only a leader's consensus reads the learners and their health, and it is told of both when it is elected. In a large cluster
  // the others save the pass over all members.
  const canWait = (): boolean => !leads() && ctx.peerCount() > ctx.config.membership.fullMeshPeers;

  function tellLearners(): void {
    if (canWait()) return;
    const now = ctx.now();
    const voters = new Set(voting());
    for (const [id, until] of direct) if (until <= now || voters.has(id)) direct.delete(id);
    const learners = topology.ids().filter((id) => !voters.has(id));
    ctx.stepConsensus({ type: 'learners', learners, direct: [...direct.keys()] });
  }

  const tellMembership = (): void => parts.memberStep({ type: 'peers', peers: topology.ids(), voters: voting() });
  const tellTransport = (): void => {
    const some = [...parts.monitored(), ...parts.search(topology.ids())];
    const wanted = topology.wanted(some, voting(), ctx.config.membership.fullMeshPeers);
    ctx.emit({ type: 'peers', peers: topology.peers(), wanted });
  };

  function serveDirectly(node: NodeId): void {
    if (!leads() || node === ctx.self || direct.has(node) || voting().includes(node)) return;
    direct.set(node, later(ctx, DIRECT_MS));
    tellLearners();
  }

  return {
    voting,
    serveDirectly,
    arrived: (node) => {
      for (const [id, until] of direct) if (until <= ctx.now()) direct.delete(id);
      if (direct.size < ARRIVALS * ctx.config.consensus.directLearners && topology.allowed(node)) serveDirectly(node);
    },
    tellLearners,
    tellMembership,
    tellTransport,
    tellAll: () => {
      tellMembership();
      tellLearners();
      tellTransport();
    },
    tellHealth: () => {
      if (canWait()) return;
      const counted = (id: NodeId): boolean =>
        parts.view(id)?.status === 'alive' && parts.shares(id) && (voting().length >= 3 || parts.canStore(id));
      const alive = topology.ids().filter((id) => id === ctx.self || counted(id));
      ctx.stepConsensus({ type: 'health', alive });
    },
  };
}

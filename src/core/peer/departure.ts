import { clusterSupports } from '../../model/cluster-version.ts';
import type { Command } from '../../model/commands.ts';
import type { ReplicaFact, NodeFacts } from '../../model/facts.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';
import type { Maintenance } from '../../model/records.ts';
import { control, type PeerContext, later } from './context.ts';
import type { Proposals } from './proposals.ts';

// A clean stop of this peer: announce it in the records, hand over the vote if this is the only voter, and for a
// shutdown stop every replica. Each step has a time limit and none is needed for safety, since an exit at any point is
// an ordinary failure: the announcement only delays failover, the vote moves by joint consensus, and leases are
// enforced throughout.

/** Time limit for the announcement, the restart lease and the change of voters together. */
const ANNOUNCE_MS = 5000;
/** The limit while there is no master to announce to; an election takes less than this. */
const NO_MASTER_MS = 1500;
/** Added to the longest stop grace: longer than a last backup may take. */
const LAST_BACKUP_MS = 135_000;
/** A machine with nothing to stop waits this long, to learn of other machines that shut down at the same time. */
const LINGER_MS = 2000;
const RETRY_MS = 500;

export interface Departure {
  /** A shutdown replaces a restart that is under way; anything else is ignored. */
  begin(kind: Maintenance): void;
  /** Call after every event. */
  evaluate(): void;
  nextWake(): MonoMs | undefined;
  /** The peer may leave and its process end. */
  isReady(): boolean;
}

interface Parts {
  readonly proposals: Pick<Proposals, 'propose'>;
  readonly isCurrent: () => boolean;
  readonly isAlive: (node: NodeId) => boolean;
  readonly facts: () => ReadonlyMap<NodeId, NodeFacts>;
  readonly replicas: () => readonly ReplicaFact[];
  readonly stopReplicas: () => void;
  readonly hasRestartLease: () => boolean;
}

const isActive = ({ state }: ReplicaFact): boolean =>
  state === 'starting' || state === 'running' || state === 'stopping';

/** Whether the cluster can do without this peer's vote, or no other peer can take it over. */
function isVoteSettled(ctx: PeerContext, parts: Parts): boolean {
  const { voters, outgoing } = ctx.consensus().membership;
  if (outgoing !== null) return false;
  if (!voters.includes(ctx.self)) return ctx.leader() !== ctx.self;
  const peers = [...ctx.state().peers.values()];
  return voters.length > 1 || !peers.some((peer) => peer.maintenance === undefined && parts.isAlive(peer.nodeId));
}

/** Includes other machines that are shutting down: their leases and last backups need a majority until they finish. */
function activeReplicas(ctx: PeerContext, parts: Parts): ReplicaFact[] {
  const others = [...ctx.state().peers.values()]
    .filter(({ nodeId, maintenance }) => nodeId !== ctx.self && maintenance === 'shutdown' && parts.isAlive(nodeId))
    .flatMap(({ nodeId }) => parts.facts().get(nodeId)?.copies ?? []);
  return [...parts.replicas(), ...others].filter(isActive);
}

export function createDeparture(ctx: PeerContext, parts: Parts): Departure {
  let kind: Maintenance | undefined;
  let phase: 'staying' | 'announcing' | 'stopping' | 'ready' = 'staying';
  let since = 0;
  let proposedAt = Number.NEGATIVE_INFINITY;
  let longestGraceMs = 0;
  let wakeAt: MonoMs | undefined;

  /** Proposes `kind` for this peer's record; true once it is there. Also clears an earlier run's announcement. */
  function announce(): boolean {
    const record = ctx.state().peers.get(ctx.self);
    if (record === undefined || record.maintenance === kind) return true;
    const leader = ctx.leader();
    if (leader === null || !parts.isCurrent() || ctx.now() < proposedAt + RETRY_MS) return false;
    proposedAt = ctx.now();
    const patch = { maintenance: kind ?? null };
    const command: Command = { type: 'peer.update', by: ctx.self, at: ctx.wall(), nodeId: ctx.self, patch };
    if (leader === ctx.self) parts.proposals.propose([command], { kind: 'master' });
    else control(ctx, leader, { type: 'propose', requestId: 0, command });
    return false;
  }

  function evaluate(): void {
    const isSupported = clusterSupports(ctx.state(), 8);
    const isAnnounced = !isSupported || announce();
    if (phase === 'announcing') {
      const isLate = ctx.now() >= since + (ctx.leader() === null ? NO_MASTER_MS : ANNOUNCE_MS);
      const isCovered = kind === 'shutdown' || parts.hasRestartLease();
      if (!isSupported || isLate || (isAnnounced && isCovered && isVoteSettled(ctx, parts))) {
        phase = kind === 'shutdown' ? 'stopping' : 'ready';
        if (phase === 'stopping') parts.stopReplicas();
      }
    }
    if (phase === 'stopping') {
      const active = activeReplicas(ctx, parts);
      for (const { taskId } of active)
        longestGraceMs = Math.max(longestGraceMs, ctx.state().tasks.get(taskId)?.spec.stopGraceMs ?? 0);
      const isDone = active.length === 0 && (ctx.peerCount() === 1 || ctx.now() >= since + LINGER_MS);
      if (isDone || ctx.now() >= since + longestGraceMs + LAST_BACKUP_MS) phase = 'ready';
    }
    wakeAt = !isAnnounced || phase === 'announcing' || phase === 'stopping' ? later(ctx, RETRY_MS) : undefined;
  }

  return {
    begin(wanted) {
      if (kind === wanted || kind === 'shutdown') return;
      kind = wanted;
      phase = 'announcing';
      since = ctx.now();
    },
    evaluate,
    nextWake: () => wakeAt,
    isReady: () => phase === 'ready',
  };
}

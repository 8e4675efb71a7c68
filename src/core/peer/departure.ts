import type { Command } from '#model/commands.ts';
import type { ReplicaFact, NodeFacts } from '#model/facts.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { Maintenance } from '#model/records.ts';
import { stopTimeMs } from '#model/task-hooks.ts';
import type { SlotKey } from '../lease/types.ts';
import { replicaOf } from '../master/slots.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import { control, type PeerContext, later } from './context.ts';
import type { Proposals } from './proposals.ts';

// A clean stop of this peer: announce it in the records, hand over the vote if the others need it, and for a
// shutdown let the agent move the tasks with data, then stop every replica. Each step has a time limit and none is
// needed for safety, since an exit at any point is an ordinary failure: the announcement only delays failover, the vote
// moves by joint consensus, and leases are enforced throughout.

/** Time limit for the announcement, the restart lease and the change of voters together. */
const ANNOUNCE_MS = 5000;
/** The limit while there is no master to announce to; an election takes less than this. */
const NO_MASTER_MS = 1500;
/** Time limit for copying and moving, less the longest stop grace, so that a shutdown ends within 10 minutes. */
const MOVE_MS = { most: 300_000, least: 15_000 };
/** Added to the longest stop grace: longer than a last backup may take. */
const LAST_BACKUP_MS = 135_000;
/** A machine with nothing to stop waits this long, to learn of other machines that shut down at the same time. */
const LINGER_MS = 2000;
/** Counts from the last active replica. Its release must reach the master, which may be this peer, and be acted on. */
const RELEASE_MS = 1500;
/** The longest wait for successors to start. They may need this peer as the master, or for an image, a backup or a copy. */
const SUCCESSORS_MS = 15_000;
const RETRY_MS = 500;

interface DepartureProgress {
  /** The replicas still run, and the agent is to move those with data. It then calls `moved`. */
  isMovingTasks(): boolean;
  /** The replicas are being stopped for a shutdown, and none will start again. */
  isStoppingTasks(): boolean;
  /** The peer may leave and its process end. */
  isReadyToLeave(): boolean;
}

export interface Departure {
  /** A shutdown replaces a restart that is under way; anything else is ignored. */
  begin(kind: Maintenance): void;
  moved(): void;
  /** Call after every event. */
  evaluate(): void;
  nextWake(): MonoMs | undefined;
  readonly progress: DepartureProgress;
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
  return voters.length > 2 || !peers.some((peer) => peer.maintenance === undefined && parts.isAlive(peer.nodeId));
}

/** Includes other machines that are shutting down: their leases and last backups need a majority until they finish. */
function activeReplicas(ctx: PeerContext, parts: Parts): ReplicaFact[] {
  const others = [...ctx.state().peers.values()]
    .filter(({ nodeId, maintenance }) => nodeId !== ctx.self && maintenance === 'shutdown' && parts.isAlive(nodeId))
    .flatMap(({ nodeId }) => parts.facts().get(nodeId)?.copies ?? []);
  return [...parts.replicas(), ...others].filter(isActive);
}

const ownSlots = (ctx: PeerContext): SlotKey[] => [...(ctx.state().assignments.get(ctx.self)?.values() ?? [])];

function isStartingElsewhere(ctx: PeerContext, parts: Parts, { taskId, slot }: SlotKey): boolean {
  const task = ctx.state().tasks.get(taskId);
  const record = task?.slots[slot];
  if (task === undefined || record?.state.kind !== 'assigned') return false;
  const { node } = record.state;
  if (node === ctx.self || !parts.isAlive(node)) return false;
  const state = replicaOf(parts.facts().get(node), task, record)?.state;
  return state === undefined ? !isShuttingDown(ctx.state(), node) : state === 'preparing' || state === 'starting';
}

export function createDeparture(ctx: PeerContext, parts: Parts): Departure {
  let kind: Maintenance | undefined;
  let phase: 'staying' | 'announcing' | 'moving' | 'stopping' | 'ready' = 'staying';
  let since = 0;
  let proposedAt = Number.NEGATIVE_INFINITY;
  let longestGraceMs = 0;
  /** The slots that were assigned here when the departure began. */
  let slots: readonly SlotKey[] = [];
  /** When the replicas here must be stopped, and when one was last seen running or active on a machine that shuts down. */
  const at = { stop: 0, running: 0, active: 0 };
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

  /** Without a master there is neither a move nor a backup, and the leases leave little time to stop. */
  function beginMoves(hasMaster: boolean): void {
    const specs = ownSlots(ctx).flatMap(({ taskId }) => ctx.state().tasks.get(taskId)?.spec ?? []);
    const limitMs = Math.max(MOVE_MS.least, MOVE_MS.most - Math.max(0, ...specs.map((spec) => stopTimeMs(spec))));
    at.stop = hasMaster && specs.some((spec) => spec.backup !== undefined) ? since + limitMs : since;
    phase = 'moving';
  }

  function shutDown(): void {
    if (phase === 'moving' && ctx.now() >= at.stop) {
      phase = 'stopping';
      at.running = at.active = ctx.now();
      parts.stopReplicas();
    }
    if (phase !== 'stopping') return;
    const active = activeReplicas(ctx, parts);
    for (const { taskId, state } of active) {
      longestGraceMs = Math.max(longestGraceMs, stopTimeMs(ctx.state().tasks.get(taskId)?.spec ?? { stopGraceMs: 0 }));
      // Its machine may still be copying its data.
      if (state === 'running') at.running = Math.min(ctx.now(), since + MOVE_MS.most);
      at.active = ctx.now();
    }
    const waitMs = slots.some((slot) => isStartingElsewhere(ctx, parts, slot)) ? SUCCESSORS_MS : RELEASE_MS;
    const hasLingered = ctx.now() >= Math.max(since + LINGER_MS, at.active + waitMs);
    const isDone = active.length === 0 && (ctx.peerCount() === 1 || hasLingered);
    if (isDone || ctx.now() >= at.running + longestGraceMs + LAST_BACKUP_MS) phase = 'ready';
  }

  function evaluate(): void {
    const isAnnounced = announce();
    if (phase === 'announcing') {
      const isLate = ctx.now() >= since + (ctx.leader() === null ? NO_MASTER_MS : ANNOUNCE_MS);
      const isCovered = kind === 'shutdown' || parts.hasRestartLease();
      if (isLate || (isAnnounced && isCovered && isVoteSettled(ctx, parts))) {
        if (kind === 'shutdown') beginMoves(isAnnounced);
        else phase = 'ready';
      }
    }
    shutDown();
    wakeAt = !isAnnounced || (phase !== 'staying' && phase !== 'ready') ? later(ctx, RETRY_MS) : undefined;
  }

  return {
    begin(wanted) {
      if (kind === wanted || kind === 'shutdown') return;
      kind = wanted;
      phase = 'announcing';
      since = ctx.now();
      slots = ownSlots(ctx);
    },
    moved: () => {
      at.stop = ctx.now();
    },
    evaluate,
    nextWake: () => wakeAt,
    progress: {
      isMovingTasks: () => phase === 'moving',
      isStoppingTasks: () => kind === 'shutdown' && (phase === 'stopping' || phase === 'ready'),
      isReadyToLeave: () => phase === 'ready',
    },
  };
}

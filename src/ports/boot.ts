import type { ReplicaId } from '../core/reconcile/types.ts';
import type { KillTarget, PausedBy } from '../model/boot-protocol.ts';
import type { MonoMs, NodeId } from '../model/ids.ts';

/** The agent's line to its supervisor, which fences exclusive replicas at their deadline whatever happens to the agent. */
export interface SupervisorLink {
  /**
   * The replica may be created only after this resolves, when the supervisor can kill it. `disposable`: killed at its deadline,
   * not frozen.
   */
  register(
    replicaId: ReplicaId,
    exclusive: boolean,
    targets: readonly KillTarget[],
    disposable?: boolean,
  ): Promise<void>;
  /** `undefined`: kill now. `stopAllowanceMs`: of a short lease, instead of the machine's. */
  deadline(replicaId: ReplicaId, deadline: MonoMs | undefined, stopAllowanceMs?: number): void;
  forget(replicaId: ReplicaId): void;
  /** Replicas whose every process boot has reaped, also those reported while the agent was away. */
  onKilled(callback: (replicaId: ReplicaId) => void): void;
  /** Replicas registered now with their deadlines (kept over restarts of the agent). */
  registered(): ReadonlyMap<ReplicaId, MonoMs | undefined>;
}

/** The supervisor as the only one who thaws: neither a pause nor a fence may lift the other. */
export interface PauseArbiter extends Pick<SupervisorLink, 'registered'> {
  pause(replicaId: ReplicaId, by: PausedBy): Promise<void>;
}

/** Probes other machines' boot over authenticated UDP. */
export interface SupervisorProber {
  probe(peer: NodeId, attempt: number, addresses: readonly string[]): void;
  onAck(callback: (peer: NodeId, attempt: number) => void): void;
}

import type { ReplicaId } from '../../core/reconcile/types.ts';
import type { KillTarget } from '../../model/boot-protocol.ts';
import type { PauseArbiter } from '../../ports/boot.ts';
import { isFrozen } from './fence-target.ts';
import { freeze, thaw } from './freeze-target.ts';

/**
 * Pauses replicas for backups. A pause and a fence share one freezer, so the agent never thaws a supervised replica itself:
 * it ends its pause, and the supervisor thaws if the lease allows it.
 */
export class BackupPauses {
  readonly #arbiter: PauseArbiter | undefined;
  /** Replicas unknown to the supervisor that were running when this agent paused them. */
  readonly #unsupervised = new Set<ReplicaId>();

  /** `arbiter`: undefined where nothing is fenced by freezing. */
  constructor(arbiter: PauseArbiter | undefined) {
    this.#arbiter = arbiter;
  }

  async pause(copyId: ReplicaId, target: KillTarget): Promise<void> {
    if (this.#arbiter?.registered().has(copyId)) await this.#arbiter.pause(copyId, 'freezer');
    else if (!isFrozen(target)) this.#unsupervised.add(copyId);
    await freeze(target, () => this.resume(copyId, target));
  }

  /** Call before the engine may pause or unpause the replica. Until `resume`, an expired lease kills it. Rejects if it is fenced. */
  async allowEnginePause(copyId: ReplicaId): Promise<void> {
    if (this.#arbiter?.registered().has(copyId)) await this.#arbiter.pause(copyId, 'engine');
  }

  /** Also ends a pause that an earlier agent left behind. */
  async resume(copyId: ReplicaId, target: KillTarget): Promise<void> {
    const pausedHere = this.#unsupervised.delete(copyId);
    if (this.#arbiter?.registered().has(copyId)) await this.#arbiter.pause(copyId, null);
    else if (pausedHere || this.#arbiter === undefined) thaw(target);
  }
}

import type { ReconcileEvent, ReplicaId } from '#core/reconcile/types.ts';
import { toTaskOrgError } from '#model/errors.ts';

/** Resolves with the reason if it has failed. */
export type HookRun = (signal: AbortSignal) => Promise<string | undefined>;

/** Runs the hooks of one start or stop of a replica, and reports their failures. Those of a cancelled run are not reported. */
export class ReplicaHooks {
  readonly #replicaId: ReplicaId;
  readonly #post: (event: ReconcileEvent) => void;
  readonly #closing: AbortSignal;
  readonly #cancelled = new AbortController();

  constructor(replicaId: ReplicaId, post: (event: ReconcileEvent) => void, closing: AbortSignal) {
    this.#replicaId = replicaId;
    this.#post = post;
    this.#closing = closing;
  }

  cancel(): void {
    this.#cancelled.abort();
  }

  async afterStart(run: HookRun): Promise<void> {
    const error = await this.#run(run);
    if (error !== undefined) this.#post({ type: 'hook-ended', replicaId: this.#replicaId, error });
  }

  async beforeStop(run: HookRun): Promise<void> {
    const reason = await this.#run(run);
    if (reason) this.#post({ type: 'incident', replicaId: this.#replicaId, kind: 'hook-failed', reason });
  }

  /** Empty after a success, and undefined if it was cancelled. */
  async #run(run: HookRun): Promise<string | undefined> {
    const signal = AbortSignal.any([this.#cancelled.signal, this.#closing]);
    if (signal.aborted) return undefined;
    const failure = await run(signal).catch((error: unknown) => toTaskOrgError(error).message);
    return signal.aborted ? undefined : (failure ?? '');
  }
}

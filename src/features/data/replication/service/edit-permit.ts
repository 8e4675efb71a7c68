import { setTimeout as delay } from 'node:timers/promises';
import type { Clock } from '#ports/clock.ts';

/** Edits that follow each other within this time need one announcement, and get one backup. */
const QUIET_MS = 3000;
const POLL_MS = 20;

export interface PermitDeps {
  readonly clock: Pick<Clock, 'mono'>;
  /** Runs `work` with the data set's lock. Its signal aborts when a start or a final backup needs the lock. */
  withLock(work: (signal: AbortSignal) => Promise<void>): Promise<void>;
  /** Notes durably that the volume may differ from its last backup. */
  announce(signal: AbortSignal): Promise<void>;
}

/** Allows edits of a volume that no replica uses. While it is held, so is the data set's lock, and no backup can be taken. */
export class EditPermit {
  readonly #deps: PermitDeps;
  #usedAt: number | undefined;
  #granting: Promise<void> | undefined;

  constructor(deps: PermitDeps) {
    this.#deps = deps;
  }

  get isInUse(): boolean {
    return this.#usedAt !== undefined || this.#granting !== undefined;
  }

  /** Extends the permit. False if it is not held. */
  renew(): boolean {
    if (this.#usedAt !== undefined) this.#usedAt = this.#deps.clock.mono();
    return this.#usedAt !== undefined;
  }

  /** It may have been recalled again when this resolves, so the caller must `renew` it. */
  async acquire(): Promise<void> {
    await (this.#granting ??= this.#grant().finally(() => (this.#granting = undefined)));
  }

  recall(): void {
    this.#usedAt = undefined;
  }

  #grant(): Promise<void> {
    const { clock, withLock, announce } = this.#deps;
    const granted = Promise.withResolvers<void>();
    withLock(async (signal) => {
      await announce(signal);
      this.#usedAt = clock.mono();
      granted.resolve();
      while (!signal.aborted && clock.mono() - (this.#usedAt ?? Number.NEGATIVE_INFINITY) < QUIET_MS)
        await delay(POLL_MS);
      this.recall();
    }).catch(granted.reject);
    return granted.promise;
  }
}

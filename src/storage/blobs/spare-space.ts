import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { ChunkStore } from '#ports/chunk-store.ts';
import type { Clock } from '#ports/clock.ts';
import { MAX_LEASE_MS } from '../transfer/chunk-messages.ts';

/** Histories are thinned when a fifth of the store's capacity is left. This keeps well clear of that. */
const KEPT_SHARE = 0.3;

/** The space that the backups of host paths may take. Nothing gives way to them, since they have any size and are taken unasked. */
export class SpareSpace {
  readonly #store: Pick<ChunkStore, 'usage'>;
  readonly #clock: Pick<Clock, 'mono'>;
  /** By data set, for the backups that are under way. */
  readonly #reserved = new Map<string, { readonly bytes: number; readonly until: number }>();

  constructor(store: Pick<ChunkStore, 'usage'>, clock: Pick<Clock, 'mono'>) {
    this.#store = store;
    this.#clock = clock;
  }

  /** Holds until `release`, or for a day. Throws too_large, also for 0 bytes if nothing is spare. */
  async reserve(key: string, bytes: number, signal: AbortSignal): Promise<void> {
    const { usedBytes, availableBytes } = await this.#store.usage(signal);
    const now = this.#clock.mono();
    let spareBytes = Math.floor(availableBytes - KEPT_SHARE * (usedBytes + availableBytes));
    for (const [other, reserved] of this.#reserved)
      if (reserved.until <= now) this.#reserved.delete(other);
      else if (other !== key) spareBytes -= reserved.bytes;
    if (spareBytes <= Math.max(0, bytes))
      throw new TaskOrgError('too_large', `it can spare ${formatBytes(Math.max(0, spareBytes))}`, { retryable: true });
    if (bytes > 0) this.#reserved.set(key, { bytes, until: now + MAX_LEASE_MS });
  }

  release(key: string): void {
    this.#reserved.delete(key);
  }
}

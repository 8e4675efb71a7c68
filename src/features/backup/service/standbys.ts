import { type DataSetId, type DataSetRecord, newestBackup } from '../../../model/backups.ts';
import type { MonoMs } from '../../../model/ids.ts';
import { prefetchData } from './restore.ts';
import type { BackupContext } from './context.ts';
import { isStandby } from './standby-policy.ts';

// Warm standbys. A machine that holds a slot's newest backup and could run the slot keeps that backup restored. After a
// failover, only the changes since then remain to be restored.

/** Minimum time between refreshes of a standby. */
const REFRESH_MS = 30_000;
/** After a refresh, wait this many times its duration. */
const IDLE_FACTOR = 20;
/** How often a standby is compared with its backup. The first is sooner, or frequent restarts would prevent it. */
const SCRUB_MS = 3_600_000;
const FIRST_SCRUB_MS = 300_000;
/** The share of the free disk space that one standby may use. */
const SHARE = 0.1;

export function createStandbys(ctx: BackupContext, signal: AbortSignal): () => Promise<void> {
  const { peer, clock, blobs, log } = ctx;
  const idleUntil = new Map<DataSetId, MonoMs>();
  const scrubsAt = new Map<DataSetId, number>();
  /** Scrubs of all standbys together take a twentieth of the time at most. */
  let scrubsIdleUntil = 0;

  async function refresh(set: DataSetRecord): Promise<void> {
    const { id } = set;
    const { freeBytes } = await blobs.usage(signal);
    if ((newestBackup(set)?.sizeBytes ?? 0) > SHARE * freeBytes) return;
    const begun = clock.mono();
    const scrubAt = scrubsAt.get(id) ?? begun + FIRST_SCRUB_MS;
    const isScrub = begun >= Math.max(scrubAt, scrubsIdleUntil);
    scrubsAt.set(id, scrubAt);
    try {
      await prefetchData(ctx, id, signal, isScrub ? 'scrub' : 'run');
      if (isScrub) scrubsAt.set(id, clock.mono() + SCRUB_MS);
    } catch (error) {
      log.debug({ set: id, error: String(error) }, 'standby data is not available here now');
    }
    const now = clock.mono();
    if (isScrub) scrubsIdleUntil = now + IDLE_FACTOR * (now - begun);
    idleUntil.set(id, (now + Math.max(REFRESH_MS, IDLE_FACTOR * (now - begun))) as MonoMs);
  }

  return async () => {
    const { dataSets } = peer.state();
    for (const bySet of [idleUntil, scrubsAt, ctx.reuse.valid])
      for (const id of bySet.keys()) if (!dataSets.has(id)) bySet.delete(id);
    for (const set of dataSets.values()) {
      signal.throwIfAborted();
      if (clock.mono() >= (idleUntil.get(set.id) ?? 0) && isStandby(ctx, set.id)) await refresh(set);
    }
  };
}

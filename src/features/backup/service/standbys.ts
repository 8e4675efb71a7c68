import { type DataSetId, type DataSetRecord, newestBackup } from '../../../model/backups.ts';
import type { MonoMs } from '../../../model/ids.ts';
import { prefetchData } from './restore.ts';
import type { BackupContext } from './context.ts';
import { isStandby } from './standby-policy.ts';

// Warm standbys: what runs elsewhere lies laid out on the machines that hold its newest backup and could run it. When its machine dies,
// all that has to be laid out is what changed since.

/** Until newer backups are followed. */
const FOLLOWS_MS = 30_000;
/** After that this machine rests so many times as long. */
const REST = 20;
/** A standby is compared with its backup this often; first after FIRST_SCRUB_MS, so that frequent restarts do not prevent it. */
const SCRUB_MS = 3_600_000;
const FIRST_SCRUB_MS = 300_000;
/** Of the free disk that one may take. */
const SHARE = 0.1;

/** One pass over all of them each time it is called. */
export function createStandbys(ctx: BackupContext, signal: AbortSignal): () => Promise<void> {
  const { peer, clock, store, log } = ctx;
  const restsUntil = new Map<DataSetId, MonoMs>();
  const scrubsAt = new Map<DataSetId, number>();
  /** Scrubs of all standbys together take a twentieth of the time at most. */
  let scrubsRestUntil = 0;

  async function follow(set: DataSetRecord): Promise<void> {
    const { id } = set;
    const { freeBytes } = await store.usage(signal);
    if ((newestBackup(set)?.sizeBytes ?? 0) > SHARE * freeBytes) return;
    const begun = clock.mono();
    const scrubAt = scrubsAt.get(id) ?? begun + FIRST_SCRUB_MS;
    const isScrub = begun >= Math.max(scrubAt, scrubsRestUntil);
    scrubsAt.set(id, scrubAt);
    try {
      await prefetchData(ctx, id, signal, isScrub ? 'scrub' : 'run');
      if (isScrub) scrubsAt.set(id, clock.mono() + SCRUB_MS);
    } catch (error) {
      log.debug({ set: id, error: String(error) }, 'standby data is not available here now');
    }
    const now = clock.mono();
    if (isScrub) scrubsRestUntil = now + REST * (now - begun);
    restsUntil.set(id, (now + Math.max(FOLLOWS_MS, REST * (now - begun))) as MonoMs);
  }

  return async () => {
    const { dataSets } = peer.state();
    for (const bySet of [restsUntil, scrubsAt, ctx.reuse.valid])
      for (const id of bySet.keys()) if (!dataSets.has(id)) bySet.delete(id);
    for (const set of dataSets.values()) {
      signal.throwIfAborted();
      if (clock.mono() >= (restsUntil.get(set.id) ?? 0) && isStandby(ctx, set.id)) await follow(set);
    }
  };
}

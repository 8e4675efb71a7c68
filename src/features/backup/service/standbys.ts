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
/** Of the free disk that one may take. */
const SHARE = 0.1;

/** One pass over all of them each time it is called. */
export function createStandbys(room: BackupContext, signal: AbortSignal): () => Promise<void> {
  const { peer, clock, store, log } = room;
  const restsUntil = new Map<DataSetId, MonoMs>();

  async function follow(set: DataSetRecord): Promise<void> {
    const { id } = set;
    const { freeBytes } = await store.usage(signal);
    if ((newestBackup(set)?.sizeBytes ?? 0) > SHARE * freeBytes) return;
    const begun = clock.mono();
    await prefetchData(room, id, signal).catch((error: unknown) => {
      log.debug({ set: id, error: String(error) }, 'standby data is not available here now');
    });
    const now = clock.mono();
    restsUntil.set(id, (now + Math.max(FOLLOWS_MS, REST * (now - begun))) as MonoMs);
  }

  return async () => {
    const { dataSets } = peer.state();
    for (const id of restsUntil.keys()) if (!dataSets.has(id)) restsUntil.delete(id);
    for (const set of dataSets.values()) {
      signal.throwIfAborted();
      if (clock.mono() >= (restsUntil.get(set.id) ?? 0) && isStandby(room, set.id)) await follow(set);
    }
  };
}

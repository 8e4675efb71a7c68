import { backupsStoredOn } from '#core/backup/repair.ts';
import type { ChunkId } from '#model/backups.ts';
import type { BackupContext } from './context.ts';

// A disk that was restored from a snapshot lacks the chunks of newer backups, while the records still name this machine as their
// holder. Not every rollback is detected, so the holdings are also checked once after each start.

/** A round starts no further backup after this long, so that other maintenance is not delayed. */
const ROUND_BUDGET_MS = 2000;

type Context = Pick<BackupContext, 'peer' | 'blobs' | 'clock' | 'log'>;

/** Returns one round of the check, to be called with current records. `retry`: include the backups that failed before. */
export function createHoldingsCheck(ctx: Context, signal: AbortSignal): (retry: boolean) => Promise<void> {
  const { peer, clock, log } = ctx;
  let rollbacks: number | undefined;
  let unchecked = new Set<ChunkId>();
  const failed = new Set<ChunkId>();
  /** The last backup that was found complete. The next is checked only where it differs. */
  let than: ChunkId | undefined;
  const storedHere = () => backupsStoredOn(peer.state(), peer.self);

  return async (retry) => {
    if (rollbacks !== peer.rollbacks()) {
      rollbacks = peer.rollbacks();
      than = undefined;
      unchecked = new Set(storedHere().map(({ root }) => root));
    }
    if (retry) {
      for (const root of failed) unchecked.add(root);
      failed.clear();
    }
    if (unchecked.size === 0) return;
    const until = clock.mono() + ROUND_BUDGET_MS;
    // Newest first. A data set lists its oldest backup first.
    for (const backup of storedHere().toReversed()) {
      const { root } = backup;
      if (clock.mono() > until) return;
      if (!unchecked.delete(root)) continue;
      try {
        const bytes = await ctx.blobs.get({ ...backup, than }, signal);
        than = root;
        if (bytes > 0) log.warn({ root, bytes }, 'chunks of a backup were missing on this disk and were fetched again');
      } catch (error) {
        signal.throwIfAborted();
        failed.add(root);
        log.warn({ root, error: String(error) }, 'a backup is incomplete on this disk; it is fetched again later');
      }
    }
    unchecked.clear();
    than = undefined;
  };
}

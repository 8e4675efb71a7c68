import { backupsHeldBy, liveRoots } from '../../core/backup/repair.ts';
import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { BackupContext } from '../../features/backup/service/context.ts';

/** Longer than what is stored waits for its record, where no backup is under way here (then nothing is collected). */
const GRACE_MS = 15 * 60_000;

export interface CollectionDeps {
  /** Resolves with whether the records here are as new as every commit before the call. */
  readonly current: () => Promise<boolean>;
  readonly isBackingUp: () => boolean;
}

/**
 * Removes chunks that no backup, branch or data of this machine needs. Throws where nobody tells which records are `current`, and where
 * the index of a backup that is kept here is damaged: nobody knows then what is below it.
 */
export async function collectChunks(ctx: BackupContext, deps: CollectionDeps, signal: AbortSignal): Promise<void> {
  const { deleted, freedBytes } = await ctx.store.collect(liveChunks(ctx, deps, signal), GRACE_MS, signal);
  if (deleted > 0) ctx.log.info({ deleted, freedBytes }, 'chunks that no backup needs any more are gone');
}

/** Asked for when the store has noted the time from which the grace counts: what is recorded later was asked for within the grace. */
async function* liveChunks(
  ctx: BackupContext,
  { current, isBackingUp }: CollectionDeps,
  signal: AbortSignal,
): AsyncGenerator<readonly ChunkId[]> {
  const { trees, peer, local } = ctx;
  // One that began while the store was busy may have stored its chunks before the grace, and neither records nor stamps name them yet.
  if (isBackingUp()) throw new TaskOrgError('busy', 'no chunks are collected during a backup', { retryable: true });
  if (!(await current()))
    throw new TaskOrgError('no_quorum', 'no chunks are collected while the current list of backups is unavailable', {
      retryable: true,
    });
  for (const user of ctx.chunkUsers ?? []) yield user.liveChunks();
  const roots = liveRoots(peer.state());
  const held = new Set(backupsHeldBy(peer.state(), peer.self).map((backup) => backup.root));
  for (const { root } of await local.stamps()) if (root !== null) roots.add(root);
  for (const { stamp } of await local.aside()) if (stamp.root !== null) roots.add(stamp.root);
  // Neighbours in the order of the records share most of their chunks: each is named once.
  let before: ChunkId | undefined;
  for (const root of roots) {
    try {
      for await (const ids of trees.chunksOf(root, signal, before)) yield ids;
      before = root;
    } catch (error) {
      // Not kept on this machine. What came of it so far is kept by its lease.
      if (toTaskOrgError(error).code !== 'not_found' || held.has(root)) throw error;
    }
  }
}

import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { Collected } from '#ports/chunk-store.ts';
import type { BlobDeps, BlobUser } from './types.ts';

/** Longer than stored chunks wait for their record. */
const GRACE_MS = 15 * 60_000;
/** Time for the store to begin the collection. */
const BEGIN_MS = 60_000;

const oldestWriteMs = ({ clock }: BlobDeps, users: readonly BlobUser[]): number =>
  Math.max(0, ...users.map((user) => clock.mono() - (user.writingSince?.() ?? Number.POSITIVE_INFINITY)));

/** A backup can take longer than the grace period, which then extends to its start. */
export const graceMsOf = (deps: BlobDeps, users: readonly BlobUser[]): number =>
  Math.max(GRACE_MS, oldestWriteMs(deps, users) + BEGIN_MS);

export async function collectChunks(
  deps: BlobDeps,
  users: readonly BlobUser[],
  signal: AbortSignal,
): Promise<Collected> {
  const graceMs = graceMsOf(deps, users);
  const collected = await deps.store.collect(liveChunks(deps, users, graceMs, signal), graceMs, signal);
  if (collected.deleted > 0) deps.log.info({ ...collected }, 'chunks that no backup needs any more are gone');
  return collected;
}

/** Runs after the store has fixed the start of the grace period, so a record committed later names chunks used within that period. */
async function* liveChunks(
  deps: BlobDeps,
  users: readonly BlobUser[],
  graceMs: number,
  signal: AbortSignal,
): AsyncGenerator<readonly ChunkId[]> {
  const { trees, isCurrent } = deps;
  // A write that began while the store was busy may have stored chunks before the grace period, and nothing names them yet.
  if (users.some((user) => user.isWriting?.()) || oldestWriteMs(deps, users) >= graceMs)
    throw new TaskOrgError('busy', 'no chunks are collected during a backup', { retryable: true });
  if (!(await isCurrent()))
    throw new TaskOrgError('no_quorum', 'no chunks are collected while the current list of backups is unavailable', {
      retryable: true,
    });
  for (const user of users) if (user.chunks) yield user.chunks();
  for (const user of users) {
    if (!user.snapshots) continue;
    const { roots, storedHere, indexes = [] } = await user.snapshots();
    // Consecutive snapshots share most of their chunks, so only the difference from the previous one is listed.
    let previous: ChunkId | undefined;
    for (const root of roots) {
      try {
        yield* trees.chunksOf(root, signal, previous);
        previous = root;
      } catch (error) {
        // A snapshot that this machine does not hold may be absent. If it is being received, its pins protect its chunks.
        if (toTaskOrgError(error).code !== 'not_found' || storedHere.has(root)) throw error;
      }
    }
    for (const root of indexes)
      try {
        yield* trees.indexChunksOf(root, signal);
      } catch (error) {
        if (toTaskOrgError(error).code !== 'not_found') throw error;
      }
  }
}

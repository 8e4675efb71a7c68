import type { LocalStamp } from '#core/backup/start.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { backupOf, type ChunkId, type DataSetId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { compareGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import { type Comparison, type ComparisonQuestion, LISTED_DIFFERING, NO_DIFFERENCE } from '#model/restore-needs.ts';
import type { FileCheckRequest, FileCheckResult } from '#ports/data-trees.ts';
import { type BackupContext, newestOf } from './context.ts';
import { RESTART_CHECK_BYTES } from './reused-data.ts';
import { resolveLayerLink } from './snapshots.ts';
import { dataOf } from './volume-context.ts';

// A failing disk changes a file's content but not its times, so no backup shows that the file needs restoring. Such files are found
// while the task runs, and noted in the stamp. The next restore writes them again.

function checkFiles(
  ctx: BackupContext,
  set: DataSetId,
  request: Omit<FileCheckRequest, 'fetch'>,
  signal: AbortSignal,
): Promise<FileCheckResult> {
  // A snapshot that was taken ahead of a restore has no record, and went to the holders of the newest backup.
  const holders = (): readonly NodeId[] =>
    (backupOf(ctx.peer.state().dataSets.get(set), request.root) ?? newestOf(ctx, set))?.holders ?? [];
  const fetch = async (id: ChunkId): Promise<Uint8Array> =>
    (await ctx.blobs.read([id], holders(), signal))[0] as Uint8Array;
  return ctx.trees.checkFiles({ ...request, fetch }, signal);
}

/** Compares the slot's files on this machine with their last snapshot, and changes none. Without `paths`, all of them. */
export async function comparePresent(
  ctx: BackupContext,
  { set, paths }: ComparisonQuestion,
  outer: AbortSignal,
): Promise<Comparison> {
  if (replicatedVolumes.get(ctx.peer.state(), set)?.base !== undefined)
    throw new TaskOrgError('busy', 'an earlier restore of its replicated volume has not finished', { retryable: true });
  const data = dataOf(ctx, set);
  // A stop cancels the work, because open files would keep a replicated volume from being unmounted.
  const found = await ctx.locks.beside(set, outer, async (signal) => {
    const stamp = await data.local.stamp(set);
    const root = stamp?.root ?? newestOf(ctx, set)?.root;
    if (root === undefined && paths !== undefined)
      throw new TaskOrgError('refused', 'the cluster has no backup of them');
    if (stamp === undefined || root === undefined) return undefined;
    const parts = await Promise.all(stamp.parts.filter(({ name }) => name !== 'memory').map(resolveLayerLink));
    const request = { root, parts, paths: paths ?? parts.map(({ name }) => name) };
    const result = await ctx.blobs.withRefetch(root, signal, () => checkFiles(data, set, request, signal));
    return { ...result, noted: result.count > result.paths.length ? request.paths : result.paths };
  });
  if (found === undefined) return NO_DIFFERENCE;
  const { count, noted, readBytes } = found;
  const listed = found.paths.slice(0, LISTED_DIFFERING);
  if (count > 0) {
    ctx.log.error({ set, count, paths: listed.slice(0, 5) }, 'files differ from their backup; check this disk');
    await ctx.locks.run(set, outer, async () => {
      const stamp = await data.local.stamp(set);
      if (stamp) await data.local.write({ ...stamp, differing: [...new Set([...(stamp.differing ?? []), ...noted])] });
    });
  }
  return { count, paths: listed, readBytes };
}

/** A file that cannot be read would fail the last backup, and so prevent its own restore. It first returns to its backed-up content. */
export async function retryAfterRepair<T>(
  ctx: BackupContext,
  { set, parts, differing, ...stamp }: LocalStamp,
  signal: AbortSignal,
  backUp: () => Promise<T>,
): Promise<T> {
  try {
    return await backUp();
  } catch (error) {
    const root = stamp.root ?? newestOf(ctx, set)?.root;
    if (differing === undefined || root === undefined || signal.aborted) throw error;
    const found = await checkFiles(ctx, set, { root, parts, paths: differing, repairs: true }, signal).catch(() => {});
    if (!found?.repaired) throw error;
    return await backUp();
  }
}

/** Whether the records say that the files equal the backup that an operator has just chosen, although some were found to differ. */
export const needsRepair = ({ base }: Pick<DesiredReplica, 'base'>, stamp: LocalStamp): boolean =>
  stamp.differing !== undefined &&
  stamp.settled &&
  base?.chosen !== undefined &&
  stamp.root === base.root &&
  compareGeneration(stamp.generation, base.generation) <= 0;

/** After an update in place, repairs the noted files and reads back what was written. Throws refused if a file stays wrong. */
export async function checkUpdate(
  ctx: BackupContext,
  { set, parts, differing }: Pick<LocalStamp, 'set' | 'parts' | 'differing'>,
  { from, root }: { readonly from: ChunkId; readonly root: ChunkId },
  signal: AbortSignal,
): Promise<void> {
  // The update may have moved a noted file to another name.
  const written = { from, maxBytes: differing ? Number.POSITIVE_INFINITY : RESTART_CHECK_BYTES };
  const found = await checkFiles(ctx, set, { root, parts, paths: differing ?? [], repairs: true, written }, signal);
  ctx.reuse.counts.checked_bytes += found.readBytes;
  ctx.reuse.counts.repaired_files += found.repaired;
  if (found.repaired > 0)
    ctx.log.error({ set, root, files: found.repaired }, 'files differed from their backup and were written again');
  if (found.count > 0) throw new TaskOrgError('refused', `the disk does not keep what is written to ${found.paths[0]}`);
}

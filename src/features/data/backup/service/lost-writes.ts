import { type BackupRecord, type DataSize, newestBackup } from '#model/backups.ts';
import { isThere } from '#services/api/task-data.ts';
import { recordDifference } from '../core-branches.ts';
import { type BackupContext, commandMeta } from './context.ts';

const TIMEOUT_MS = 60_000;

/** The files of `branch` that `newest` lacks or has with other content. Of a large file, only the parts that differ count. */
async function differenceOf(
  { blobs, trees }: BackupContext,
  newest: BackupRecord,
  branch: BackupRecord,
  signal: AbortSignal,
): Promise<DataSize> {
  for (const backup of [newest, branch]) await blobs.getIndex(backup, signal);
  let files = 0;
  let wholeBytes = 0;
  for await (const changes of trees.changes(newest.root, branch.root, signal))
    for (const { change, sizeBytes } of changes) {
      if (change === 'removed') continue;
      files += 1;
      wholeBytes += sizeBytes;
    }
  const { writeBytes } = await trees.measureUpdate(newest.root, branch.root, signal);
  return { files, sizeBytes: Math.min(wholeBytes, writeBytes) };
}

/** Records the size of new lost writes. Their first holder in reach does it, and reads only indexes. */
export async function measureLostWrites(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  const { peer, log } = ctx;
  for (const set of [...peer.state().dataSets.values()])
    for (const branch of set.branches) {
      const newest = newestBackup(set);
      if (branch.setAsideAt === undefined || branch.isUndoPoint || branch.differs || newest === undefined) continue;
      if (branch.holders.find(isThere(peer)) !== peer.self) continue;
      try {
        const limited = AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]);
        const differs = await differenceOf(ctx, newest, branch, limited);
        await ctx.propose(recordDifference.create(commandMeta(ctx), { set: set.id, root: branch.root, differs }));
      } catch (error) {
        signal.throwIfAborted();
        log.debug({ set: set.id, error: String(error) }, 'lost writes were not measured yet');
      }
    }
}

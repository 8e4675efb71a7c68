import { canReuseLocalData, type LocalStamp } from '#core/backup/start.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { backupOf, type ChunkId, type DataPart, type DataSetId, LAYER_PARTS } from '#model/backups.ts';
import { unreadableChunk } from '#model/chunk-id.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { sameGeneration } from '#model/generation.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import type { OnProgress } from '#model/progress.ts';
import { backUp } from './back-up.ts';
import { type BackupContext, epochIdFor } from './context.ts';
import { checkUpdate, needsRepair } from './differing-files.ts';
import { hasOtherImageVolumes, splitByStamp } from './image-parts.ts';
import { isBackedUp, isSavedHere, wasRemoved } from './orphaned-data.ts';
import { keepingValidity, noteStopped } from './reused-data.ts';
import { trustedStamp, unknownStamp } from './trusted-stamp.ts';

// Restores the backup that an operator chose by changing only the files that differ from the slot's last backup. README.md has the
// argument for why a crash leaves no mixture.

const PROGRESS_MS = 5_000;

export interface Difference {
  readonly set: DataSetId;
  /** Undefined: from nothing. */
  readonly from: ChunkId | undefined;
  readonly root: ChunkId;
  /** Machines that have `root`, besides those that the records name. */
  readonly holders?: readonly NodeId[];
}

function holdersOf({ peer }: BackupContext, { set, from, root, holders = [] }: Difference): NodeId[] {
  const known = peer.state().dataSets.get(set);
  return [...holders, ...[root, from ?? root].flatMap((one) => backupOf(known, one)?.holders ?? [])];
}

/** Only a restore in place needs the earlier backup, so its loss must not prevent the restore. */
function asRefusal(cause: unknown): never {
  if (!hasCode(cause, 'not_found')) throw cause;
  throw new TaskOrgError('refused', 'the backup of the present data is not available', { cause });
}

/** Runs `read`, and again with both indexes fetched if this machine lacks a part of them. */
export async function withIndexes<T>(
  ctx: BackupContext,
  difference: Difference,
  signal: AbortSignal,
  read: () => Promise<T>,
): Promise<T> {
  try {
    return await read();
  } catch (error) {
    if (unreadableChunk(error) === undefined) throw error;
    const holders = holdersOf(ctx, difference);
    const fetchIndex = (root: ChunkId): Promise<void> => ctx.blobs.getIndex({ root, holders }, signal);
    await fetchIndex(difference.root);
    if (difference.from !== undefined) await fetchIndex(difference.from).catch(asRefusal);
    return await read();
  }
}

/** Stores what the update needs, and no other content. Throws not_found if no machine in reach has a chunk. */
export function fetchDifference(
  ctx: BackupContext,
  difference: Difference & { readonly from: ChunkId },
  signal: AbortSignal,
): Promise<void> {
  const holders = holdersOf(ctx, difference);
  return withIndexes(ctx, difference, signal, async () => {
    for await (const chunks of ctx.trees.updateChunks(difference.from, difference.root, signal))
      await ctx.blobs.get({ chunks, holders, isUnchecked: true }, signal);
  });
}

/** The records of an epoch that has ended may have been lost with it. */
const needsNoBackup = (ctx: BackupContext, stamp: LocalStamp): boolean =>
  stamp.epochId === ctx.peer.state().cluster?.epochId ? isBackedUp(ctx, stamp) : isSavedHere(ctx, stamp);

/** Returns the backup or branch that has all of the data that an operator has replaced, and takes it if there is none. */
export async function saveReplaced(
  ctx: BackupContext,
  stamp: LocalStamp | undefined,
  signal: AbortSignal,
): Promise<ChunkId> {
  if (stamp === undefined || stamp.partial) throw new TaskOrgError('refused', 'the origin of its files is unknown');
  if (stamp.root !== null && needsNoBackup(ctx, stamp)) return stamp.root;
  const { root } = await backUp(ctx, stamp, undefined, signal);
  await noteStopped(ctx, stamp.set);
  return root;
}

/** The replica that is to start from `base`. */
interface Successor extends Pick<DesiredReplica, 'taskId' | 'generation' | 'base'> {
  readonly set: DataSetId;
  /** The directories that it needs for the backup `root`. */
  partsFor(stamp: LocalStamp, root: ChunkId): Promise<readonly DataPart[]>;
}

/** The stamp of files that equal a backup or are being updated from one, if the replica needs a restore and can start from them. */
async function startingPoint(
  ctx: BackupContext,
  replica: Successor,
  signal: AbortSignal,
): Promise<LocalStamp | undefined> {
  const { base, set, generation } = replica;
  const stamp = base?.chosen && (await trustedStamp(ctx, set));
  if (!stamp || wasRemoved(ctx, stamp)) return undefined;
  if (canReuseLocalData(replica, epochIdFor(ctx, generation), stamp) && !needsRepair(replica, stamp)) return undefined;
  // The engine moves and rewrites the layer of a container that has run.
  if (stamp.parts.some(({ name }) => (LAYER_PARTS as readonly string[]).includes(name))) return undefined;
  if (stamp.partial) return stamp.settled || stamp.updatingTo !== undefined ? stamp : undefined;
  if (!needsNoBackup(ctx, stamp) && !sameGeneration(stamp.generation, base.generation)) return undefined;
  try {
    await saveReplaced(ctx, stamp, signal);
    return await ctx.local.stamp(set);
  } catch (error) {
    signal.throwIfAborted();
    ctx.log.warn({ set, error: String(error) }, 'the data that is replaced could not be backed up');
    return undefined;
  }
}

/**
 * Leaves the files and their stamp as a complete restore of the replica's base, if that is possible in place. Otherwise they are
 * unchanged or marked as incomplete, and the caller restores all of the backup. After an error, the next call continues.
 */
export async function restoreInPlace(
  ctx: BackupContext,
  replica: Successor,
  signal: AbortSignal,
  onProgress: OnProgress,
): Promise<void> {
  const { local, clock, log } = ctx;
  const { base, taskId } = replica;
  const found = await startingPoint(ctx, replica, signal);
  if (found === undefined || found.root === null || base === undefined) return;
  const partsFor = (root: ChunkId) => replica.partsFor(found, root);
  const { updatingTo, root: first, differing: _, ...stamp } = found;
  const { set } = stamp;
  const begun = clock.mono();
  let reportedAt = begun;
  const report = (writtenBytes: number, totalBytes: number): void => {
    if (clock.mono() - reportedAt < PROGRESS_MS) return;
    reportedAt = clock.mono();
    const amount = totalBytes > 0 ? `, ${formatBytes(writtenBytes)} of ${formatBytes(totalBytes)}` : '';
    onProgress(`restoring its data${amount}`);
  };

  async function update(from: ChunkId, root: ChunkId, isResumed: boolean): Promise<void> {
    await fetchDifference(ctx, { set, from, root, holders: base?.holders ?? [] }, signal);
    const wanted = await partsFor(root);
    const before = (await local.stamp(set)) ?? { ...stamp, root: from };
    if (hasOtherImageVolumes(before, wanted)) throw new TaskOrgError('refused', 'its volumes are in other directories');
    const { untracked } = splitByStamp(before, wanted);
    if (untracked.length > 0) await local.setAside(unknownStamp(set, taskId, wanted), untracked);
    const parts = [...wanted, ...before.parts.filter(({ name }) => !wanted.some((part) => part.name === name))];
    const restoring = { ...stamp, taskId, parts, partial: true } as const;
    // Written first, so that no replica starts on a mixture, and so that a successor knows which files can be wrong.
    const noted = before.differing && { differing: before.differing };
    await local.write({ ...restoring, ...noted, root: from, settled: false, updatingTo: root });
    const request = { set, from, root, parts, isOnlyWay: true, isResumed, onProgress: report };
    const { refused } = await ctx.trees.update(request, signal);
    signal.throwIfAborted();
    if (refused !== undefined) {
      if (!isResumed) await local.write(before);
      throw new TaskOrgError('refused', refused);
    }
    await checkUpdate(ctx, { set, parts: wanted, ...noted }, { from, root }, signal);
    await local.write({ ...restoring, parts: wanted, root, parent: root, settled: true });
  }

  try {
    await keepingValidity(ctx, set, first, base.root, async () => {
      if (updatingTo === base.root) return await update(first, base.root, true);
      // The operator has chosen again. The way back touches the same files, and fits even if the interrupted update did not.
      if (updatingTo !== undefined) await update(updatingTo, first, true).catch(asRefusal);
      if (first !== base.root || needsRepair(replica, found)) await update(first, base.root, false);
    });
    log.info({ set, ms: Math.round(clock.mono() - begun) }, 'data restored in place');
  } catch (error) {
    // A restore of everything would fail for the same reason, or only cost more than another attempt.
    const isLasting = !hasCode(error, 'disk_full', 'not_found', 'unreachable') && !unreadableChunk(error);
    if (signal.aborted || !isLasting) throw error;
    log.warn({ set, error: String(error) }, 'data cannot be restored in place; all of it is restored');
  }
}

import { canReuseLocalData, isSameReplica, type LocalStamp } from '#core/backup/start.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { nextGeneration } from '#core/state/apply-slots.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import {
  backupOf,
  baseOf,
  type ChunkId,
  type DataBase,
  type DataPart,
  type DataSetId,
  dataSetOf,
} from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatGeneration } from '#model/generation.ts';
import { formatBytes } from '#model/human-units.ts';
import type { OnProgress } from '#model/progress.ts';
import { ownMounts } from '#model/task-mounts.ts';
import type { RestoreOptions, RestoreResult } from '#ports/data-trees.ts';
import type { AsideData } from '#ports/local-data.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { NeedAt } from '#storage/blobs/space-keeper.ts';
import { inForeground } from './background-gate.ts';
import { needsRepair } from './differing-files.ts';
import {
  hasOtherImageVolumes,
  partsOf,
  partsToBackUp,
  retryWithImageParts,
  splitByStamp,
  withRemovedVolumes,
} from './image-parts.ts';
import { isInUse, isSavedHere, removeData, wasRemoved } from './orphaned-data.ts';
import { restoreInPlace } from './restore-in-place.ts';
import { confirmLocalData, isBackground, type Purpose, restoreAndConfirm } from './reused-data.ts';
import { type BackupContext, epochIdFor, newestOf } from './context.ts';
import { hasRoom, isLarge } from './standby-policy.ts';
import { trustedStamp, unknownStamp } from './trusted-stamp.ts';
import { updateStandby } from './update-standby.ts';

// Puts a replica's data in place before the replica starts, by reusing local data or restoring a backup.

const RESTORED = 'data restored from its backup';
/** Progress is gossiped to all machines, so it is reported only for slow or large restores, and at most this often. */
const PROGRESS_MS = 5_000;
const LARGE_BYTES = 1024 ** 3;
/** After this many bytes, the restore runs in parallel with the rest of the download, which needs extra threads. */
const PARALLEL_RESTORE_BYTES = 64 * 1024 * 1024;

/** What a replica starts from. `resumed`: its own data before a restart. `local`: other data that is in no backup. */
export type RestoreOutcome = 'backup' | 'local' | 'empty' | 'resumed' | 'replica';

/** A restore of an earlier backup by the same replica is a step towards this one, so it is finished instead of cancelled. */
export const aimOf = (base: Pick<DataBase, 'root' | 'generation' | 'chosen'> | undefined): string | undefined =>
  base && (base.chosen ? base.root : formatGeneration(base.generation));

/** Throws if the replica needs a backup that is unavailable. No local data is lost in that case. */
export async function restoreData(
  ctx: BackupContext,
  replica: DesiredReplica,
  runtime: Runtime,
  signal: AbortSignal,
  onProgress: OnProgress = () => {},
): Promise<RestoreOutcome> {
  const root = replica.base?.root;
  const needs = () => needsOf(ctx, dataSetOf(replica.spec.name, replica.slot), replica.base?.sizeBytes);
  const prepare = () =>
    ctx.blobs.space.retrying(() => prepareData(ctx, replica, runtime, signal, onProgress), needs, signal);
  return await ctx.blobs.withRefetch(root, signal, () => retryWithImageParts(ctx, root, signal, prepare), onProgress);
}

/** For a restore that has failed for lack of space. It has written its stamp by then. */
async function needsOf(ctx: BackupContext, set: DataSetId, bytes = 0): Promise<NeedAt[]> {
  const dir = (await ctx.local.stamp(set))?.parts.at(-1)?.path;
  return dir === undefined ? [] : [{ use: 'files', bytes, dir }];
}

async function prepareData(
  ctx: BackupContext,
  replica: DesiredReplica,
  runtime: Runtime,
  signal: AbortSignal,
  onProgress: OnProgress,
): Promise<RestoreOutcome> {
  const { local } = ctx;
  const set = dataSetOf(replica.spec.name, replica.slot);
  const { taskId, generation, base } = replica;
  const partsFor = (stamp: LocalStamp, root: ChunkId) => partsOf(ctx, runtime, replica, { stamp, root }, signal);
  await restoreInPlace(ctx, { ...replica, set, partsFor }, signal, onProgress);
  const found = await trustedStamp(ctx, set);
  const isRemoved = found !== undefined && wasRemoved(ctx, found);
  if (isRemoved) await removeData(ctx, found);
  const before = isRemoved ? undefined : found;
  const parts = await partsOf(ctx, runtime, replica, { stamp: before, root: base?.root }, signal);
  const stamp = base ? await updateStandby(ctx, before, { taskId, base, parts }, 'start', signal) : before;
  const recorded = base !== undefined || stamp?.recorded === true ? { recorded: true as const } : {};
  const epochId = epochIdFor(ctx, generation);
  const next = { set, taskId, parts, generation, epochId, settled: false, ...recorded };
  const isResumed = stamp !== undefined && stamp.partial !== true && isSameReplica(replica, epochId, stamp);
  const history = isResumed ? { parent: stamp.parent, sequence: stamp.sequence ?? 0 } : { parent: base?.root ?? null };
  const canReuse =
    stamp === undefined
      ? base === undefined
      : canReuseLocalData(replica, epochId, stamp) && !needsRepair(replica, stamp);
  const isElsewhere = base !== undefined && stamp !== undefined && hasOtherImageVolumes(stamp, parts);
  if (canReuse && !isElsewhere && (await confirmLocalData(ctx, stamp, replica, 'start', signal))) {
    const kept = partsToBackUp(ctx, replica, withRemovedVolumes(stamp, parts));
    await local.write({ ...next, parts: kept, root: stamp?.root ?? null, ...history });
    if (stamp === undefined) return 'empty';
    if (isResumed) return 'resumed';
    return stamp.settled && stamp.root === base?.root ? 'backup' : 'local';
  }
  if (base !== undefined) ctx.trees.prewarm(base.sizeBytes).catch(() => {}); // A failure is reported when the workers are needed.
  const former = await clearForRestore(ctx, stamp, unknownStamp(set, taskId, parts));
  if (base !== undefined) {
    await local.write({ ...next, root: base.root, parent: base.root, partial: true });
    const target = { set, root: base.root, parts, isChosen: base.chosen !== undefined };
    const restored = await restoreAndConfirm(ctx, target, former, 'start', signal, () =>
      inForeground(ctx.gate, base, () => restoreBase(ctx, set, base, parts, former, signal, { onProgress })),
    );
    ctx.log.info(restored, RESTORED);
  }
  await local.write({
    ...next,
    parts: partsToBackUp(ctx, replica, parts),
    root: base?.root ?? null,
    parent: base?.root ?? null,
  });
  if (former !== undefined) await local.discard(former);
  return base === undefined ? 'empty' : 'backup';
}

/**
 * Whether a backup contains every volume that the task or its image declares, so that the engine need not fill a new
 * volume from the image. False if the backup's index is not stored locally.
 */
export async function hasAllVolumes(
  { trees }: Pick<BackupContext, 'trees'>,
  runtime: Runtime | undefined,
  root: ChunkId,
  replica: DesiredReplica,
  signal: AbortSignal,
): Promise<boolean> {
  const names = await trees.parts(root, signal).catch((): readonly string[] => []);
  const adopted = await runtime?.imageVolumes?.(replica, signal);
  const volumes = [...ownMounts(replica.spec), ...(adopted ?? [])];
  return names.length > 0 && volumes.every(({ name }) => names.includes(`volume/${name}`));
}

/**
 * Restores a slot's newest backup here while its replica runs elsewhere. If the replica moves here, only later changes
 * remain to be fetched. Throws if that is not possible; no data is lost then, and a later start is not blocked.
 *
 * With `soon`, a move or failover is waiting. A standby that is being restored is then finished at full speed. Other work on the
 * data set is cancelled, because it could be stuck sending an older replica's last writes to a machine that has just died.
 */
export async function prefetchData(
  ctx: BackupContext,
  set: DataSetId,
  closing: AbortSignal,
  purpose: Exclude<Purpose, 'start'> = 'run',
  onStart?: RestoreOptions['onStart'],
): Promise<void> {
  const { peer, local } = ctx;
  const newest = newestOf(ctx, set);
  const isSlow = isBackground(purpose) && isLarge(newest);
  const work = async (signal: AbortSignal, hurry: AbortSignal): Promise<void> => {
    const owner = ownerOf(peer.state(), set);
    const backup = newestOf(ctx, set);
    if (owner === undefined || backup === undefined)
      throw new TaskOrgError('not_found', `there is no backup of ${set} that a task has now`);
    const { task, slot } = owner;
    const runtime = ctx.runtime(task.spec.runtime);
    let stamp = await trustedStamp(ctx, set);
    const { id: taskId, specVersion, spec } = task;
    const next = nextGeneration(peer.state(), slot);
    const nextEpoch = epochIdFor(ctx, next);
    // Nothing needs restoring if the next replica would reuse the local data.
    const successor = { taskId, generation: next, base: baseOf(backup) };
    const canReuse = stamp !== undefined && canReuseLocalData(successor, nextEpoch, stamp);
    if (canReuse && (await confirmLocalData(ctx, stamp, successor, purpose, signal))) return;
    const written = stamp ?? (await local.stamps()).find((one) => one.set === set);
    if (runtime === undefined || (written !== undefined && written.partial !== true && isInUse(ctx, written)))
      throw new TaskOrgError('refused', `this machine cannot take ${set} now`);
    const replica = { taskId, slot: slot.slot, generation: next, specVersion, spec, exclusive: false };
    const parts = await partsOf(ctx, runtime, replica, { stamp, root: backup.root }, signal);
    const { root, generation } = backup;
    const known = peer.state().dataSets.get(set);
    const present = stamp?.settled && stamp.root !== null ? (backupOf(known, stamp.root) ?? backup) : undefined;
    if (isBackground(purpose) && !(await hasRoom(ctx, parts, backup, present)))
      throw new TaskOrgError('disk_full', `this disk has no room to spare for a standby of ${set}`);
    stamp = await updateStandby(ctx, stamp, { taskId, base: baseOf(backup), parts }, purpose, signal);
    const isUpdated = !canReuse && stamp?.partial === true && canReuseLocalData(successor, nextEpoch, stamp);
    if (isUpdated && (await confirmLocalData(ctx, stamp, successor, purpose, signal))) return;
    const epochId = epochIdFor(ctx, generation);
    const unknown = unknownStamp(set, taskId, parts);
    const prefetched: LocalStamp = { ...unknown, generation, epochId, root, parent: root, partial: true };
    const former = await clearForRestore(ctx, stamp, unknown);
    await local.write({ ...prefetched, recorded: true });
    const options = { background: isSlow, cachesHashes: isBackground(purpose), hurry, onStart };
    const restore = () => restoreBase(ctx, set, backup, parts, former, signal, options);
    const restored = await restoreAndConfirm(ctx, { set, root, parts, hurry }, former, purpose, signal, () =>
      isBackground(purpose) ? restore() : inForeground(ctx.gate, backup, restore),
    );
    // A standby is refreshed often and already holds the chunks, so that is logged at debug level only.
    if (restored.fetchedBytes > 0 || hurry.aborted) ctx.log.info(restored, RESTORED);
    else ctx.log.debug(restored, RESTORED);
    await local.write({ ...prefetched, recorded: true, settled: true });
    if (former !== undefined) await local.discard(former);
  };
  const root = newest?.root;
  const needs = () => needsOf(ctx, set, newest?.sizeBytes);
  // Nothing gives way to a standby.
  const withRoom: typeof work = (signal, hurry) =>
    isBackground(purpose) ? work(signal, hurry) : ctx.blobs.space.retrying(() => work(signal, hurry), needs, signal);
  await ctx.locks[isBackground(purpose) ? 'run' : 'soon'](
    set,
    closing,
    (signal, hurry) =>
      ctx.blobs.withRefetch(root, signal, () => retryWithImageParts(ctx, root, signal, () => withRoom(signal, hurry))),
    // A start cancels a scrub, because its own check is faster.
    purpose === 'scrub' ? undefined : aimOf(newest),
  );
}

/**
 * Empties the directories for a restore. Data that is in no backup is set aside to become a branch, and an incomplete
 * restore is deleted. Data that equals a backup is returned, so that the restore can reuse its files; the caller then
 * discards it.
 */
async function clearForRestore(
  ctx: BackupContext,
  stamp: LocalStamp | undefined,
  unknown: LocalStamp,
): Promise<AsideData | undefined> {
  const { local, log } = ctx;
  const { set, parts } = unknown;
  // Read again, because a failed comparison with the backup changes it.
  const { updatingTo: _abandoned, ...of } = (stamp && (await local.stamp(set))) ?? unknown;
  const { tracked, untracked } = splitByStamp(of, parts);
  if (untracked.length > 0 && (await local.setAside(unknown, untracked)) !== undefined)
    log.warn({ set }, 'volumes that are in no backup are set aside as a branch');
  if (of.partial !== true && !isSavedHere(ctx, of)) {
    if ((await local.setAside(of, tracked)) !== undefined)
      log.warn({ set, generation: of.generation }, 'local data was superseded by another replica and is set aside');
    return undefined;
  }
  // Written first, or a crash could leave an empty directory with a stamp that claims that it equals the backup.
  await local.write({ ...of, partial: true, settled: false });
  const aside = await local.setAside({ ...of, partial: true }, tracked);
  if (aside === undefined || of.settled) return aside;
  await local.discard(aside);
  return undefined;
}

/** Returns fields for the log. */
async function restoreBase(
  ctx: BackupContext,
  set: DataSetId,
  base: Pick<DataBase, 'root' | 'holders' | 'sizeBytes'>,
  parts: readonly DataPart[],
  former: AsideData | undefined,
  signal: AbortSignal,
  { onProgress, ...options }: RestoreOptions & { readonly onProgress?: OnProgress },
): Promise<RestoreResult & { readonly fetchedBytes: number; readonly [what: string]: unknown }> {
  const { peer, clock, trees } = ctx;
  // A repair may have added holders since the slot was assigned.
  const now = backupOf(peer.state().dataSets.get(set), base.root)?.holders ?? [];
  const begun = clock.mono();
  let reportedAt = begun;
  let receivedBytes = 0;
  const isLong = Promise.withResolvers<void>();
  const onBytes = (bytes: number): void => {
    receivedBytes += bytes;
    if (receivedBytes >= PARALLEL_RESTORE_BYTES) isLong.resolve();
    if (clock.mono() - reportedAt < PROGRESS_MS) return;
    reportedAt = clock.mono();
    onProgress?.(`fetching its data, ${formatBytes(receivedBytes)} so far`);
  };
  const over = new AbortController();
  const from = { root: base.root, holders: [...now, ...base.holders] };
  let fetchMs: number | undefined;
  const fetching = ctx.blobs.get(from, AbortSignal.any([signal, over.signal]), onBytes).then((bytes) => {
    fetchMs = Math.round(clock.mono() - begun);
    if (base.sizeBytes >= LARGE_BYTES) onProgress?.(`restoring its data, ${formatBytes(base.sizeBytes)}`);
    return bytes;
  });
  // The restore consumes `former`, so in that case it starts only after every missing chunk has arrived.
  await (former === undefined ? Promise.race([fetching, isLong.promise]) : fetching);
  const isParallel = fetchMs === undefined;
  const beside = former?.stamp.root ? { root: former.stamp.root, parts: former.parts } : undefined;
  const restored = await trees
    .restore(base.root, parts, signal, {
      ...options,
      set,
      former: beside,
      ...(beside && { cachesHashes: true }),
      ...(isParallel ? { download: fetching } : {}),
    })
    .catch(async (error: unknown) => {
      over.abort(error);
      await fetching.catch(() => {});
      if (former === undefined || toTaskOrgError(error).code !== 'disk_full') throw error;
      // The disk cannot hold both versions: discard the old one and retry. If files were already written, the retry
      // fails and the next start begins from scratch.
      await ctx.local.discard(former);
      return await trees.restore(base.root, parts, signal, { ...options, set }).catch((again: unknown) => {
        throw toTaskOrgError(again).code === 'already_exists' ? error : again;
      });
    });
  const fetchedBytes = await fetching;
  return { set, ...restored, fetchedBytes, fetchMs, ms: Math.round(clock.mono() - begun) };
}

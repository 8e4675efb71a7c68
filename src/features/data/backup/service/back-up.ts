import { activeVolume, BACKUP_VOLUME_VERSION } from '#core/state/replicated-volumes.ts';
import { successorsOf } from './standby-policy.ts';
import { DEFAULT_COPIES } from '#core/backup/recovery-estimate.ts';
import { isSaved, type LocalStamp } from '#core/backup/start.ts';
import { usersOf } from '#core/state/groups.ts';
import { type BackupRecord, backupOf, MIN_SPAN_MS, partsOfDataSet, type TakenBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { type Generation, sameGeneration } from '#model/generation.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { baselineOf, noteSavedHere, readBaselines, withBaseline } from './baselines.ts';
import { type BackupContext, epochIdFor, newestOf } from './context.ts';
import { retryAfterRepair } from './differing-files.ts';
import { withLoss } from './measure-loss.ts';
import { takeSnapshot, type Writer } from './snapshots.ts';
import { type StoredSnapshot, storeStoppedData } from './stopped-data.ts';
import { checkStillHeld, storeBackup } from './store-backup.ts';
import type { DataTrees } from '#ports/data-trees.ts';
import type { Placement } from '#storage/blobs/types.ts';
import { commit } from '#services/commit.ts';
import { groupWriters, pauseInTurn } from './group-writers.ts';

/**
 * Takes a snapshot, replicates it to the holders, then records it. In this order, a record never refers to chunks that
 * no machine has. Resolves with the newest backup, which is the previous one if nothing has changed.
 *
 * `writer` is the running replica, if any. Its `generation` is the recorded one, which differs from the one in its id
 * after an adoption. `entryOf` builds the command that records the backup, and is not called if nothing has changed.
 * For `onProgress`, see `stopped-data.ts`. With `writer.isUnrecorded`, the snapshot is stored and returned, but not proposed.
 */
export async function backUp(
  ctx: BackupContext & { readonly isSetAside?: true },
  found: LocalStamp,
  writer: (Writer & { readonly generation: Generation; readonly isUnrecorded?: boolean }) | undefined,
  signal: AbortSignal,
  entryOf?: (backup: TakenBackup) => Command,
  onProgress?: () => void,
): Promise<BackupRecord> {
  const { peer, clock, log } = ctx;
  const { set } = found;
  const ancestors = ctx.unconfirmed.ancestors(set, found.root);
  const newest = () => newestOf(ctx, set);
  // An earlier snapshot may have been recorded although the reply was lost. Its record can arrive at any time, so this is
  // evaluated again at each step.
  function currentStamp(): LocalStamp {
    // On a new mount of a replicated volume, `root` can be an older backup than the one that the files descend from.
    if (found.parent === newest()?.root) return found;
    if (found.root !== null && backupOf(peer.state().dataSets.get(set), found.root) !== undefined)
      return { ...found, parent: found.root };
    const late = ancestors.find((root) => root === newest()?.root);
    return late === undefined ? found : { ...found, parent: late };
  }
  // Later writes may be missing from the snapshot.
  const at = clock.wall();
  const begunAt = clock.mono();
  const group = partsOfDataSet(set).taskName;
  if (writer === undefined && !ctx.isSetAside) await groupWriters(ctx).untilStopped(group, signal);
  const generation = writer?.generation ?? found.generation;
  const sequence = nextSequence(ctx, found, generation);
  const policy = writer?.policy ?? peer.state().tasks.get(found.taskId)?.spec.backup;
  const settled = writer === undefined;
  const placement = (): Placement => ({
    key: set,
    copies: policy?.copies ?? DEFAULT_COPIES,
    isUrgent: settled || writer.isUnrecorded === true,
    previous: newest()?.holders,
    successor:
      writer && activeVolume(peer.state(), set) === undefined
        ? successorsOf(ctx, peer.self).successorOf(set)
        : undefined,
  });
  let takenAt = begunAt;
  const stored = baselineOf(ctx, found);
  const baselines = ctx.isSetAside ? undefined : await readBaselines(ctx, { set, stored }, !settled, signal);

  async function take(trees: Pick<DataTrees, 'capture'>, s: AbortSignal): Promise<Omit<StoredSnapshot, 'holders'>> {
    const deps = { trees, local: ctx.local, baseline: baselines?.last };
    const takeWith = (others: Pick<Writer, 'members' | 'pauses'>) =>
      takeSnapshot(deps, currentStamp(), writer && { ...writer, ...others }, sequence, s);
    const isFolder = usersOf(peer.state(), group).length > 0;
    const snapshot = await (writer === undefined
      ? takeWith({})
      : isFolder
        ? takeWith({ pauses: pauseInTurn(ctx, group, writer, s) })
        : groupWriters(ctx).snapshot(group, s, (members) => takeWith({ members })));
    takenAt = clock.mono();
    ctx.unconfirmed.snapshotTaken(set, snapshot.taken.root, ancestors);
    return snapshot;
  }

  const isOnOneMachine = policy?.history === 'one-machine' && ctx.dataRoot !== undefined;
  const incrementally = (s: AbortSignal): Promise<StoredSnapshot> =>
    storeBackup(ctx, { set, isOnOneMachine, placement, previous: found.root, take: (trees) => take(trees, s) }, s);

  const {
    taken,
    holders,
    stamp: written,
  } = await (settled
    ? retryAfterRepair(ctx, found, signal, () =>
        storeStoppedData(ctx, { incrementally, stamp: currentStamp, placement, sequence, onProgress }, signal),
      )
    : incrementally(signal));
  // The holders of unchanged data are those of its record. They were not asked, and that record may be outdated.
  const confirmedAt = newest()?.root === taken.root ? Number.NEGATIVE_INFINITY : clock.mono();
  if (taken.flushError !== undefined)
    log.error({ set, error: taken.flushError }, 'the disk cannot store this data; the next start uses the backup');
  const spanMs = settled ? 0 : Math.ceil(takenAt - begunAt);
  if (writer?.isUnrecorded) return recordOf(ctx, written, { ...taken, generation, sequence, holders, at, spanMs });
  if (settled && baselines !== undefined) noteSavedHere(ctx, written);
  const latest = withBaseline(written, baselines, taken.root);
  const markRecorded = (): Promise<void> => ctx.local.write({ ...latest, parent: taken.root, recorded: true }, settled);
  // The parent must not be chosen from records that lack a backup which was committed late.
  if (ctx.unconfirmed.last(set) !== undefined) await (settled ? unlessAborted(ctx.catchUp(), signal) : ctx.catchUp());
  const stamp = currentStamp();
  const before = newest();
  if (before?.root === taken.root) {
    if (ctx.unconfirmed.last(set)?.root === taken.root) ctx.unconfirmed.confirmed(set);
    if (stamp.parent !== taken.root || stamp.recorded !== true || latest !== written) await markRecorded();
    ctx.blobs.large.release(set, before.holders);
    return before;
  }
  const replicatedAt = clock.mono();
  const record = recordOf(ctx, currentStamp(), { ...taken, generation, sequence, holders, at, spanMs });
  if (settled && equalsExpiredBackup(ctx, { ...stamp, root: taken.root, settled })) return record;
  const backup = await withLoss(ctx, set, record, { isStopped: settled, isReread: found.root === null }, signal);
  checkStillHeld(ctx, backup.sizeBytes, settled, confirmedAt);
  ctx.unconfirmed.proposed(set, backup, ancestors);
  const isAtRest = activeVolume(peer.state(), set)?.atRest !== undefined;
  const isOnAllCopies = (!settled || isAtRest) && taken.flushError === undefined;
  const volumeId =
    isOnAllCopies && clusterSupports(peer.state(), BACKUP_VOLUME_VERSION) ? baselines?.next.volume : undefined;
  const recorded = commit(ctx, `the backup of ${set}`, entryOf?.(backup) ?? ordinaryEntry(found, backup, volumeId));
  // A master that dies now never replies, and a start may be waiting for this data, so the wait can be aborted if no
  // replica is running. With a running replica it cannot: the final backup would get the same sequence number and
  // become a branch.
  await (settled ? unlessAborted(recorded, signal) : recorded);
  if (backupOf(peer.state().dataSets.get(set), backup.root) !== undefined) ctx.unconfirmed.confirmed(set);
  ctx.blobs.large.release(set, holders);
  const took = {
    snapshotMs: takenAt - begunAt,
    spreadMs: replicatedAt - takenAt,
    recordMs: clock.mono() - replicatedAt,
  };
  const { sizeBytes, newBytes } = backup;
  log.debug({ set, sequence, sizeBytes, newBytes, isTracked: taken.isTracked, ...took }, 'backup recorded');
  await markRecorded();
  return backup;
}

/** For data that the slot no longer uses. Its stamp stays as it is, and the members of its group run on other data meanwhile. */
export const backUpSetAside = (ctx: BackupContext, stamp: LocalStamp, signal: AbortSignal): Promise<BackupRecord> =>
  backUp({ ...ctx, local: { ...ctx.local, write: async () => {} }, isSetAside: true }, stamp, undefined, signal);

/** Whether the files equal a backup that those of a later generation have replaced. They then hold nothing for a branch. */
function equalsExpiredBackup(ctx: BackupContext, stamp: LocalStamp): boolean {
  const set = ctx.peer.state().dataSets.get(stamp.set);
  if (stamp.root === null || backupOf(set, stamp.root) !== undefined) return false;
  return isSaved(stamp, epochIdFor(ctx, stamp.generation), set);
}

function nextSequence(ctx: BackupContext, stamp: LocalStamp, generation: Generation): number {
  const newest = newestOf(ctx, stamp.set);
  // Skip the number of an unconfirmed proposal. If that were committed late under the same number, its older data would
  // be the newest backup and this one a branch.
  const earlier = [newest, ctx.unconfirmed.last(stamp.set)].map((one) =>
    one !== undefined && sameGeneration(one.generation, generation) ? one.sequence : 0,
  );
  return Math.max(stamp.sequence ?? 0, ...earlier) + 1;
}

function recordOf(
  { peer }: BackupContext,
  { parent, epochId }: LocalStamp,
  taken: Omit<TakenBackup, 'parent' | 'source'>,
): TakenBackup {
  const { root, generation, sequence, files, sizeBytes, newBytes, holders, at, spanMs = 0, leftOut, memory } = taken;
  return {
    root,
    generation,
    sequence,
    ...(epochId === '' ? {} : { epochId }),
    parent,
    at,
    ...(spanMs >= MIN_SPAN_MS && { spanMs }),
    source: peer.self,
    holders,
    files,
    sizeBytes,
    newBytes,
    ...(leftOut !== undefined && { leftOut }),
    ...(memory && { memory }),
  };
}

function ordinaryEntry({ set, taskId }: LocalStamp, backup: TakenBackup, volumeId: string | undefined): Command {
  const { slot } = partsOfDataSet(set);
  return {
    type: 'backup.commit',
    by: backup.source,
    at: backup.at,
    taskId,
    slot,
    set,
    backup,
    ...(volumeId && { volumeId }),
  };
}

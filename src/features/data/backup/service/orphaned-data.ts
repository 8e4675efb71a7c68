import { recordSaved } from '#core/backup/record-saved.ts';
import { isSaved, type LocalStamp } from '#core/backup/start.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { epochIdOf } from '#core/state/epoch-id.ts';
import { trashedSetOf } from '#core/state/trash.ts';
import { backupOf, type DataSetId, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { sameGeneration } from '#model/generation.ts';
import type { AsideData } from '#ports/local-data.ts';
import { backUp, backUpSetAside } from './back-up.ts';
import { type BackupContext, commandMeta, newestOf } from './context.ts';
import { keepsStandby } from './standby-policy.ts';
import { trustedStamp, unknownStamp } from './trusted-stamp.ts';
import { keepsEveryWrite, waitsAfterShutdown } from '#core/state/unsaved-data.ts';

// Handles local data whose slot has no replica on this machine: writes that a killed or lost replica made after its
// last backup, and data that was set aside for a restore. It is backed up, as the newest backup or a branch, and is
// deleted once it is no longer useful.

export async function reconcileOrphanedData(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  const { local, locks, log } = ctx;
  const isBeingRefreshed = (set: DataSetId): boolean => ctx.reuse.background?.set === set;
  for (const stamp of await local.stamps()) {
    signal.throwIfAborted();
    if (isInUse(ctx, stamp) || isBeingRefreshed(stamp.set)) continue;
    await locks
      .run(stamp.set, signal, async (s) => {
        const now = await trustedStamp(ctx, stamp.set);
        if (now === undefined) await dropUntrustedStamp(ctx, stamp.set);
        else if (!isInUse(ctx, now)) await reconcile(ctx, now, s);
      })
      .catch((error: unknown) =>
        log.debug({ set: stamp.set, error: String(error) }, 'backup of orphaned data postponed'),
      );
  }
  for (const aside of await local.aside()) {
    signal.throwIfAborted();
    const { set, partial } = aside.stamp;
    if (partial && isBeingRefreshed(set)) continue;
    // Partial data contains nothing unique. Take the lock to delete it, because a restore may be reusing its files.
    const done = partial ? locks.run(set, signal, () => local.discard(aside)) : saveAsBranch(ctx, aside, signal);
    await done.catch((error: unknown) =>
      log.debug({ set, error: String(error) }, 'cleanup of data that was set aside postponed'),
    );
  }
}

/** Whether a replica of the slot is on this machine, or is expected because the slot is assigned or moving here. */
export function isInUse({ peer }: BackupContext, stamp: Pick<LocalStamp, 'set' | 'taskId'>): boolean {
  const { slot } = partsOfDataSet(stamp.set);
  const slotState = peer.state().tasks.get(stamp.taskId)?.slots[slot]?.state;
  if (slotState?.kind === 'assigned' && slotState.node === peer.self) return true;
  if (slotState !== undefined && 'move' in slotState && slotState.move?.to === peer.self) return true;
  return peer
    .replicas()
    .some((c) => c.taskId === stamp.taskId && c.slot === slot && c.state !== 'finished' && c.state !== 'failed');
}

/** Forgets an untrusted stamp. Its files are set aside to become a branch, or stay if there is no backup. */
async function dropUntrustedStamp(ctx: BackupContext, set: DataSetId): Promise<void> {
  const stamp = (await ctx.local.stamps()).find((one) => one.set === set);
  if (stamp !== undefined && isInUse(ctx, stamp)) return;
  if (stamp !== undefined && newestOf(ctx, set) !== undefined)
    await ctx.local.setAside({ ...unknownStamp(set, stamp.taskId, stamp.parts), recorded: true }, stamp.parts);
  await ctx.local.forget(set);
}

async function reconcile(ctx: BackupContext, stamp: LocalStamp, signal: AbortSignal): Promise<void> {
  const set = ctx.peer.state().dataSets.get(stamp.set);
  if (wasRemoved(ctx, stamp)) return await removeData(ctx, stamp);
  if (needsBackup(ctx, stamp)) {
    await backUp(ctx, stamp, undefined, signal);
    return;
  }
  // Keep data that equals the newest backup, so that a replica that starts here can reuse it, unless it was prefetched
  // for a task that is gone. Keep older data only as the starting point of a standby, or if it is not known to be
  // saved.
  const isNewest = stamp.settled && stamp.root !== null && newestBackup(set)?.root === stamp.root;
  if (isNewest && stamp.partial !== true) await reportSaved(ctx, stamp);
  const isWanted = stamp.partial !== true || ownerOf(ctx.peer.state(), stamp.set) !== undefined;
  const isFollowing = stamp.settled && keepsStandby(ctx, stamp.set);
  if (awaitsRestoreInPlace(ctx, stamp)) return;
  if ((isNewest && isWanted) || isFollowing || (stamp.partial !== true && !isSavedHere(ctx, stamp))) return;
  await removeData(ctx, stamp);
}

/** Whether the slot's next start is expected here, and would change these files to the backup that an operator chose. */
function awaitsRestoreInPlace({ peer }: BackupContext, { set, settled, updatingTo }: LocalStamp): boolean {
  const owner = ownerOf(peer.state(), set);
  if (owner === undefined || owner.task.spec.replication !== undefined || !(settled || updatingTo)) return false;
  return dataLocation(peer.state(), owner.task, owner.slot).places?.inPlace?.includes(peer.self) === true;
}

async function reportSaved(ctx: BackupContext, { set, taskId, generation }: LocalStamp): Promise<void> {
  const { task, slot } = ownerOf(ctx.peer.state(), set) ?? {};
  if (task?.id !== taskId || slot === undefined || slot.saved) return;
  const state = ctx.peer.state();
  const mayWait = keepsEveryWrite(state, task, slot.slot) || waitsAfterShutdown(state, task);
  if (task.spec.onNodeLoss !== 'wait' && !mayWait) return;
  if (sameGeneration(slot.generation, generation))
    await ctx.propose(recordSaved.create(commandMeta(ctx), { taskId, slot: slot.slot, generation }));
}

/** Whether data that no replica is using may have writes that are in no backup. */
export const needsBackup = (ctx: BackupContext, stamp: LocalStamp): boolean =>
  stamp.partial !== true && (!stamp.settled || awaitsRecord(ctx, stamp));

/** Whether the last snapshot reached no holder or no master, and the cluster would still accept it. */
function awaitsRecord(ctx: BackupContext, stamp: LocalStamp): boolean {
  if (stamp.parent === stamp.root || isSavedHere(ctx, stamp)) return false;
  const state = ctx.peer.state();
  const task = state.tasks.get(stamp.taskId);
  if (task !== undefined) return task.spec.backup !== undefined;
  return state.dataSets.has(stamp.set) || trashedSetOf(state, stamp.set, stamp.taskId) !== undefined;
}

export const isSavedHere = ({ peer }: Pick<BackupContext, 'peer'>, stamp: LocalStamp): boolean =>
  isSaved(stamp, epochIdOf(peer.state().cluster, stamp.generation.epoch), peer.state().dataSets.get(stamp.set));

/** Whether the files equal a backup or branch that was recorded, even if that has expired or been removed since. */
export const isBackedUp = (ctx: Pick<BackupContext, 'peer'>, stamp: LocalStamp): boolean =>
  isSavedHere(ctx, stamp) || (stamp.settled && stamp.recorded === true && stamp.parent === stamp.root);

/**
 * Whether an operator removed the data, with its task or later, even if a new task has the same name. A missing record
 * is no evidence for data that was never recorded. Data whose set is in the trash counts only once a backup has its last writes.
 */
export function wasRemoved({ peer }: Pick<BackupContext, 'peer'>, stamp: LocalStamp): boolean {
  const { set, taskId, recorded, partial, settled, root, parent } = stamp;
  const state = peer.state();
  const trashed = trashedSetOf(state, set, taskId)?.record;
  if (trashed === undefined) return recorded === true && !state.dataSets.has(set) && !state.tasks.has(taskId);
  const isRecorded = root !== null && ((recorded === true && parent === root) || backupOf(trashed, root) !== undefined);
  return partial === true || (settled && isRecorded);
}

export async function removeData(ctx: BackupContext, stamp: LocalStamp): Promise<void> {
  const aside = await ctx.local.setAside(stamp, stamp.parts);
  await ctx.local.forget(stamp.set);
  const candidate = ctx.reuse.candidates.get(stamp.set);
  if (candidate !== undefined) candidate.refreshed = undefined;
  if (aside !== undefined) await ctx.local.discard(aside);
}

async function saveAsBranch(ctx: BackupContext, aside: AsideData, signal: AbortSignal): Promise<void> {
  const { stamp, parts } = aside;
  if (parts.length > 0) {
    try {
      await backUpSetAside(ctx, { ...stamp, parts }, signal);
    } catch (error) {
      // If an operator removed the task and its data, this data is discarded too.
      if (toTaskOrgError(error).code !== 'not_found' || !wasRemoved(ctx, stamp)) throw error;
    }
  }
  await ctx.local.discard(aside);
}

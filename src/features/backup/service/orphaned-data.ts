import { isSaved, type LocalStamp } from '../../../core/backup/start.ts';
import { epochIdOf } from '../../../core/state/epoch-id.ts';
import { ownerOf } from '../../../core/state/state.ts';
import { type DataSetId, newestBackup, partsOfDataSet } from '../../../model/backups.ts';
import { toTaskOrgError } from '../../../model/errors.ts';
import type { AsideData } from '../../../ports/local-data.ts';
import { backUp } from './back-up.ts';
import type { BackupContext } from './context.ts';
import { isStandby } from './standby-policy.ts';
import { trustedStamp, unknownStamp } from './trusted-stamp.ts';

// Data that stands on this machine though no copy of its slot does: written after the last backup by a copy that was killed or
// lost, or set aside for a newer one. It is backed up, so that it becomes the newest backup or a branch, and then makes room.

/** One pass over all of it, one after another. */
export async function reconcileOrphanedData(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  const { local, locks, log } = ctx;
  for (const stamp of await local.stamps()) {
    signal.throwIfAborted();
    if (isInUse(ctx, stamp)) continue;
    await locks
      .run(stamp.set, signal, async (s) => {
        const now = await trustedStamp(ctx, stamp.set);
        if (now === undefined) await giveUpStamp(ctx, stamp.set);
        else if (!isInUse(ctx, now)) await tend(ctx, now, s);
      })
      .catch((error: unknown) =>
        log.debug({ set: stamp.set, error: String(error) }, 'data left on this machine waits to be backed up'),
      );
  }
  for (const aside of await local.aside()) {
    signal.throwIfAborted();
    const { set, partial } = aside.stamp;
    // Of no worth by itself; a restore may be taking from it just now.
    const done = partial ? locks.run(set, signal, () => local.discard(aside)) : branchOff(ctx, aside, signal);
    await done.catch((error: unknown) =>
      log.debug({ set, error: String(error) }, 'data set aside waits to be kept as a branch, or removed'),
    );
  }
}

/** A copy of the slot is here in some phase, or is to come: assigned, or moved by an operator. */
export function isInUse({ peer }: BackupContext, stamp: Pick<LocalStamp, 'set' | 'taskId'>): boolean {
  const { slot } = partsOfDataSet(stamp.set);
  const held = peer.state().tasks.get(stamp.taskId)?.slots[slot]?.state;
  if (held?.kind === 'assigned' && held.node === peer.self) return true;
  if (held !== undefined && 'move' in held && held.move?.to === peer.self) return true;
  return peer
    .copies()
    .some((c) => c.taskId === stamp.taskId && c.slot === slot && c.state !== 'finished' && c.state !== 'failed');
}

/** What the directories of a stamp that cannot be trusted still hold becomes a branch, unless it is the only data there is. */
async function giveUpStamp(ctx: BackupContext, set: DataSetId): Promise<void> {
  const stamp = (await ctx.local.stamps()).find((one) => one.set === set);
  if (stamp !== undefined && isInUse(ctx, stamp)) return;
  if (stamp !== undefined && newestBackup(ctx.peer.state().dataSets.get(set)) !== undefined)
    await ctx.local.setAside({ ...unknownStamp(set, stamp.taskId, stamp.parts), recorded: true }, stamp.parts);
  await ctx.local.forget(set);
}

async function tend(ctx: BackupContext, stamp: LocalStamp, signal: AbortSignal): Promise<void> {
  const set = ctx.peer.state().dataSets.get(stamp.set);
  if (wasRemoved(ctx, stamp)) return await removeData(ctx, stamp);
  if (stamp.partial !== true && (!stamp.settled || awaitsRecord(ctx, stamp))) {
    await backUp(ctx, stamp, undefined, signal);
    return;
  }
  // The newest stays: a copy that comes here finds it in place. A standby grows out of what is older; else that takes room for nothing, and
  // so does what was laid out ahead for a task that is gone.
  const isNewest = stamp.settled && stamp.root !== null && newestBackup(set)?.root === stamp.root;
  const isWanted = stamp.partial !== true || ownerOf(ctx.peer.state(), stamp.set) !== undefined;
  const isFollowing = stamp.settled && isStandby(ctx, stamp.set);
  if ((isNewest && isWanted) || isFollowing || (stamp.partial !== true && !isSavedHere(ctx, stamp))) return;
  await removeData(ctx, stamp);
}

/** Its last snapshot was taken, but reached no other machine or no master; and the records would still take it. */
function awaitsRecord(ctx: BackupContext, stamp: LocalStamp): boolean {
  if (stamp.parent === stamp.root || isSavedHere(ctx, stamp)) return false;
  const { tasks, dataSets } = ctx.peer.state();
  const task = tasks.get(stamp.taskId);
  return task === undefined ? dataSets.has(stamp.set) : task.spec.backup !== undefined;
}

export const isSavedHere = ({ peer }: Pick<BackupContext, 'peer'>, stamp: LocalStamp): boolean =>
  isSaved(stamp, epochIdOf(peer.state().cluster, stamp.generation.epoch), peer.state().dataSets.get(stamp.set));

/**
 * By order, with its task or after it, whether or not another task bears the name now. What was never recorded is not removed for
 * want of a record.
 */
export const wasRemoved = ({ peer }: Pick<BackupContext, 'peer'>, { set, taskId, recorded }: LocalStamp): boolean =>
  recorded === true && !peer.state().dataSets.has(set) && !peer.state().tasks.has(taskId);

export async function removeData(ctx: BackupContext, stamp: LocalStamp): Promise<void> {
  const aside = await ctx.local.setAside(stamp, stamp.parts);
  await ctx.local.forget(stamp.set);
  if (aside !== undefined) await ctx.local.discard(aside);
}

async function branchOff(ctx: BackupContext, aside: AsideData, signal: AbortSignal): Promise<void> {
  const { stamp, parts } = aside;
  if (parts.length > 0) {
    try {
      // Under a name of its own: the stamp of the slot's present data is not touched.
      const local = { ...ctx.local, write: async () => {} };
      await backUp({ ...ctx, local }, { ...stamp, parts }, undefined, signal);
    } catch (error) {
      // The data was removed by order, with its task: then this goes as well.
      if (toTaskOrgError(error).code !== 'not_found' || !wasRemoved(ctx, stamp)) throw error;
    }
  }
  await ctx.local.discard(aside);
}

import { hasStayingCopy, isDataToHandOver, owedHere, type OwedSlot } from '#core/backup/hand-over.ts';
import { fencedWithinMs } from '#core/lease/terms.ts';
import type { TakenBackup } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import type { SlotRecord } from '#model/records.ts';
import { isExclusive, isOffsiteOnly } from '#model/task-spec.ts';
import { isThere } from '#services/api/task-data.ts';
import { commit } from '#services/commit.ts';
import { backUp } from './back-up.ts';
import { extendOnProgress, isEvacuated } from './evacuation.ts';
import { groupWriters } from './group-writers.ts';
import { isInUse } from './orphaned-data.ts';
import { type BackupContext, commandMeta, epochIdFor } from './context.ts';
import { trustedStamp } from './trusted-stamp.ts';
import { dataOf, isInVolume } from './volume-context.ts';

// The last step of a planned move, on the machine that the slot leaves. `core/backup/hand-over.ts` has the rule.

/** The caller holds the set's lock and knows that no replica is running. Throws unless the commit is confirmed. */
export async function handOver(ctx: BackupContext, owed: OwedSlot, signal: AbortSignal): Promise<void> {
  const { set, task, slot } = owed;
  const { peer } = ctx;
  const { generation } = slot;
  let isReleased = false;
  const release = (backup?: TakenBackup, reason = 'all its writes are backed up'): Command => {
    isReleased = true;
    const key = { taskId: task.id, slot: slot.slot, generation };
    return { type: 'slot.release', ...commandMeta(ctx), ...key, reason, ...(backup && { backup }) };
  };
  if (isInVolume(ctx, set)) {
    // Only a machine with an in-sync copy can continue, so the release never depends on a backup.
    await groupWriters(ctx).untilStopped(task.spec.name, signal);
    await ctx.volumes?.close(set, signal);
    return await commit(ctx, `the hand-over of ${set}`, release(undefined, 'its replicated volume is closed'));
  }
  const stamp = await trustedStamp(ctx, set, 'save');
  if (stamp !== undefined && isDataToHandOver(peer.state(), task, slot, stamp)) {
    const epochId = epochIdFor(ctx, generation);
    const onProgress = isEvacuated(owed) ? extendOnProgress(ctx, owed) : undefined;
    await backUp(ctx, { ...stamp, taskId: task.id, generation, epochId }, undefined, signal, release, onProgress);
  }
  // Nothing was written since the newest backup.
  if (!isReleased) await commit(ctx, `the hand-over of ${set}`, release());
}

/** For a replica that has just stopped. It still counts as present, so its volume stays mounted during the backup. */
export async function handOverVolume(ctx: BackupContext, owed: OwedSlot, signal: AbortSignal): Promise<void> {
  const { set, task } = owed;
  await groupWriters(ctx).untilStopped(task.spec.name, signal);
  try {
    const needsBackup = !isOffsiteOnly(task.spec) && !hasStayingCopy(ctx.peer, set, isThere(ctx.peer));
    const volume = needsBackup ? dataOf(ctx, set) : undefined;
    const stamp = await volume?.local.stamp(set);
    if (volume !== undefined && stamp !== undefined) await backUp(volume, stamp, undefined, signal);
  } catch (error) {
    ctx.log.warn({ set, error: String(error) }, 'the last backup of a replicated volume failed');
  }
  await handOver(ctx, owed, signal);
}

/** Performs outstanding hand-overs: the one at the stop failed, the agent died, or no replica had started. */
export async function handOverOwed(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  const { peer, locks, log } = ctx;
  for (const key of [...peer.state().closedSlots.values()]) {
    const set = owedHere(peer, key)?.set;
    if (set === undefined) continue;
    await locks
      .run(set, signal, async (s) => {
        const owed = owedHere(peer, key);
        if (owed !== undefined && hasNoWriter(ctx, owed)) await handOver(ctx, owed, s);
      })
      .catch((error: unknown) =>
        log.warn({ set, error: String(error) }, 'a task cannot leave this machine until its last backup succeeds'),
      );
  }
}

/** When a closed slot was first seen without any replica here that renews its lease. */
const unleasedSince = new WeakMap<SlotRecord, number>();

function hasNoWriter(ctx: BackupContext, { set, task, slot }: OwedSlot): boolean {
  const { peer, clock } = ctx;
  if (peer.facts().get(peer.self)?.runtimes.includes(task.spec.runtime)) return !isInUse(ctx, { set, taskId: task.id });
  // An unresponsive runtime may run a replica that this agent never saw. An exclusive one is fenced when its lease
  // expires.
  const renews = peer.replicas().some((c) => c.taskId === task.id && c.slot === slot.slot && c.state !== 'preparing');
  if (!isExclusive(task.spec) || renews) return false;
  const since = unleasedSince.get(slot) ?? clock.mono();
  unleasedSince.set(slot, since);
  return clock.mono() - since > fencedWithinMs(peer.state(), peer.self);
}

import { isDataToHandOver, unsavedAfterShutdown } from '#core/backup/hand-over.ts';
import { recordSaved } from '#core/backup/record-saved.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { activeVolume, hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { DataSetId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { isActive } from '#model/records.ts';
import { backUp } from './back-up.ts';
import { type BackupContext, commandMeta, epochIdFor, newestOf } from './context.ts';
import { requireNotBranch } from './final-backup.ts';
import { isInUse, isSavedHere, needsBackup } from './orphaned-data.ts';
import { trustedStamp } from './trusted-stamp.ts';
import { dataOf, isInVolume } from './volume-context.ts';

/**
 * Returns once the newest backup has everything that a stopped slot wrote on this machine. The stop alone does not show that:
 * its final backup may have failed, or the replica was killed. The caller has made the records current.
 */
export async function saveStopped(ctx: BackupContext, set: DataSetId, outer: AbortSignal): Promise<void> {
  const { peer } = ctx;
  if (activeVolume(peer.state(), set)?.atRest !== undefined) return await ctx.volumes?.saveEdits?.(set, outer);
  await ctx.locks.urgent(set, outer, async (signal) => {
    const { task, slot } = ownerOf(peer.state(), set) ?? {};
    if (task === undefined || slot === undefined) throw new TaskOrgError('not_found', `no task has the data ${set}`);
    const isRunning = new TaskOrgError('busy', `${task.spec.name} has not stopped yet`, { retryable: true });
    if (isActive(task) || isInUse(ctx, { set, taskId: task.id })) throw isRunning;
    const stamp = await trustedStamp(ctx, set, 'save');
    if (stamp === undefined || !isDataToHandOver(peer.state(), task, slot, stamp)) return;
    if (stamp.settled && stamp.root === newestOf(ctx, set)?.root) return;
    // An unresponsive runtime may still run the replica.
    if (!peer.facts().get(peer.self)?.runtimes.includes(task.spec.runtime)) throw isRunning;
    const { generation } = slot;
    const current = { ...stamp, taskId: task.id, generation, epochId: epochIdFor(ctx, generation) };
    requireNotBranch(ctx, set, await backUp(ctx, current, undefined, signal));
  });
}

export async function hasLastBackup(ctx: BackupContext, set: DataSetId): Promise<boolean> {
  if (isInVolume(ctx, set) && ctx.volumes?.rootOf(set) === undefined) return !hasUnsavedWrites(ctx.peer.state(), set);
  const stamp = await dataOf(ctx, set).local.stamp(set);
  // Without a complete stamp no replica has started here.
  return stamp === undefined || stamp.partial === true || isSavedHere(ctx, stamp);
}

/** Lets the slot of a replica that a shutdown has stopped start elsewhere, if a backup has all its writes. Never throws. */
export async function reportSavedAtShutdown(ctx: BackupContext, replicaId: ReplicaId): Promise<void> {
  const unsaved = unsavedAfterShutdown(ctx.peer, replicaId);
  if (unsaved === undefined || !(await hasLastBackup(ctx, unsaved.set).catch(() => false))) return;
  const { slot, generation } = unsaved.slot;
  await ctx.propose(recordSaved.create(commandMeta(ctx), { taskId: unsaved.task.id, slot, generation }));
}

/** Each costs a read of its stamp. */
const MAX_FINAL_CHECKS = 256;

export interface IdleSet {
  readonly set: DataSetId;
  /** The machine that ran it last. */
  readonly node: NodeId;
  /** Its task has dependents, which may have written to the volumes after its final backup. */
  readonly isShared: boolean;
}

/** The data of slots that were stopped or have ended. */
export function idleSets(state: ClusterState): IdleSet[] {
  return [...state.dataSets.keys()].flatMap((set) => {
    const { task, slot } = ownerOf(state, set) ?? {};
    if (task?.spec.backup === undefined || slot === undefined) return [];
    if (task.desired !== 'stopped' && slot.state.kind !== 'finished' && slot.state.kind !== 'failed') return [];
    const isShared = dependentsOf(state, task.spec.name).length > 0;
    if (isShared && task.desired !== 'stopped') return [];
    const node = lastHolder(task, slot);
    return node === undefined ? [] : { set, node, isShared };
  });
}

/** The idle slots of this machine whose newest backup has everything that they wrote, and those known to have newer writes. */
export async function idleBackups(ctx: BackupContext): Promise<{ saved: DataSetId[]; unsaved: DataSetId[] }> {
  const { peer, local } = ctx;
  const own = idleSets(peer.state()).filter(({ node }) => node === peer.self);
  const saved: DataSetId[] = [];
  const unsaved: DataSetId[] = [];
  for (const { set, isShared } of own.slice(0, MAX_FINAL_CHECKS)) {
    const stamp = await local.stamp(set).catch(() => undefined);
    if (stamp === undefined || stamp.partial || isInUse(ctx, stamp)) continue;
    if (stamp.settled && stamp.root === newestOf(ctx, set)?.root) {
      if (!isShared) saved.push(set);
    } else if (!isInVolume(ctx, set) && needsBackup(ctx, stamp)) unsaved.push(set);
  }
  return { saved, unsaved };
}

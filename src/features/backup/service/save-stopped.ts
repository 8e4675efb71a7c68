import { isDataToHandOver } from '../../../core/backup/hand-over.ts';
import { epochIdOf } from '../../../core/state/epoch-id.ts';
import { ownerOf } from '../../../core/state/state.ts';
import { type DataSetId, newestBackup } from '../../../model/backups.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { backUp } from './back-up.ts';
import type { BackupContext } from './context.ts';
import { requireNotBranch } from './final-backup.ts';
import { isInUse } from './orphaned-data.ts';
import { trustedStamp } from './trusted-stamp.ts';

/**
 * Returns once the newest backup has everything that a stopped slot wrote on this machine. The stop alone does not show that:
 * its final backup may have failed, or the replica was killed. The caller has made the records current.
 */
export async function saveStopped(ctx: BackupContext, set: DataSetId, outer: AbortSignal): Promise<void> {
  const { peer } = ctx;
  await ctx.locks.urgent(set, outer, async (signal) => {
    const { task, slot } = ownerOf(peer.state(), set) ?? {};
    if (task === undefined || slot === undefined) throw new TaskOrgError('not_found', `no task has the data ${set}`);
    // An unresponsive runtime may still run the replica.
    const isListed = peer.facts().get(peer.self)?.runtimes.includes(task.spec.runtime);
    if (task.desired !== 'stopped' || !isListed || isInUse(ctx, { set, taskId: task.id }))
      throw new TaskOrgError('busy', `${task.spec.name} has not stopped yet`, { retryable: true });
    const stamp = await trustedStamp(ctx, set, 'save');
    if (stamp === undefined || !isDataToHandOver(peer.state(), task, slot, stamp)) return;
    if (stamp.settled && stamp.root === newestBackup(peer.state().dataSets.get(set))?.root) return;
    const { generation } = slot;
    const epochId = epochIdOf(peer.state().cluster, generation.epoch);
    requireNotBranch(
      ctx,
      set,
      await backUp(ctx, { ...stamp, taskId: task.id, generation, epochId }, undefined, signal),
    );
  });
}

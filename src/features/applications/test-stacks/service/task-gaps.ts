import { groupOwner } from '#core/state/groups.ts';
import { dataSetOf } from '#model/backups.ts';
import type { TaskRecord } from '#model/records.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { Gap } from '../schemas.ts';
import type { TestStackContext } from './context.ts';
import { findGaps } from './find-gaps.ts';
import { backupInCluster, hostBackupsOf } from './host-backups.ts';

/** What the cluster's newest backups lack of a task that is checked alone. */
export async function gapsOfTask(ctx: TestStackContext, task: TaskRecord, signal: AbortSignal): Promise<Gap[]> {
  const holder = (groupOwner(ctx.api.driver.peer.state(), task.spec) ?? task).spec;
  if (isOffsiteOnly(holder)) return [];
  const newest = holder.backup && backupInCluster(ctx, dataSetOf(holder.name, 0), undefined);
  const parts = newest ? await ctx.blobs.paths.call('parts', [newest.source], { path: '' }, signal) : [];
  const coverage = {
    specs: [...new Set([task.spec, holder])],
    hostBackups: await hostBackupsOf(ctx, [task.spec], { atMs: undefined }, signal),
    isNewest: true,
    isOffsite: false,
    backupOf: (_holder: string, part: string) => (parts.includes(part) ? newest : undefined),
  };
  return await findGaps(ctx, coverage, signal);
}

import type { BackupRecord } from '#model/backups.ts';
import { isExitedService } from '#core/state/restarts.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { expectStoppable, replaceData } from '#services/api/replace-data.ts';
import type { RestoreView } from '#services/api/schemas-data.ts';
import type { SlotData } from '#services/api/views-data.ts';

/** Makes a slot continue from `backup`. Its present data gets an undo point. */
export async function restoreSlot(
  ctx: ApiContext,
  { id, task }: SlotData,
  { root }: BackupRecord,
  mayStop: boolean,
): Promise<RestoreView> {
  const tasks = task === undefined || isExitedService(task) ? [] : [task];
  const restarted = checkStop(tasks, mayStop);
  const { items, ...rest } = await replaceData(ctx, {
    what: `restore of ${id}`,
    kind: 'restore',
    stop: [tasks],
    sets: [id],
    targets: [{ set: id, root }],
    readsData: false,
    stage: () => [{ type: 'backup.choose', ...metaOf(ctx), set: id, root }],
  });
  return { backup: root, former: items[0]?.former ?? null, restarted, ...rest };
}

/** Whether any of the tasks has to be stopped. Throws refused if it may not be. */
export function checkStop(tasks: readonly TaskRecord[], mayStop: boolean): boolean {
  expectStoppable(tasks);
  const name = tasks.find(({ desired }) => desired === 'running')?.spec.name;
  if (name !== undefined && !mayStop)
    throw new TaskOrgError('refused', `task ${name} is running, and has to be stopped for it`, {
      hint: `confirm with --yes, or task-org stop ${name} first`,
    });
  return name !== undefined;
}

import { type BackupRecord, newestBackup } from '#model/backups.ts';
import { isExitedService } from '#core/state/restarts.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { volumesLacking } from '#model/task-mounts.ts';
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

/** Throws refused if a volume that the task mounts, and that may have data, is not in the backup. */
export async function expectMountedVolumes(
  { id, set, task, slot }: SlotData,
  backup: BackupRecord,
  partsIn: (backup: BackupRecord) => Promise<readonly string[]>,
): Promise<void> {
  const newest = newestBackup(set);
  if (task === undefined || newest === undefined) return;
  const lacking = volumesLacking(task.spec, await partsIn(backup));
  const isRunning = task.slots[slot]?.state.kind === 'assigned';
  const neverSaved = lacking.length === 0 || isRunning ? [] : volumesLacking(task.spec, await partsIn(newest));
  const volume = lacking.find((one) => !neverSaved.includes(one));
  if (volume === undefined) return;
  const { name, stack } = task.spec;
  throw new TaskOrgError(
    'refused',
    `nothing was changed: this backup of ${id} is from before it had the volume ${volume}, which would be empty`,
    {
      hint:
        stack === undefined
          ? `task-org rollback ${name} --with-data takes its settings back too, and task-org restore ${name}:PATH one volume`
          : `task-org restore ${stack} takes the stack's files back too, and task-org restore ${name}:PATH one volume`,
    },
  );
}

import { Type } from 'typebox';
import { hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { type BackupRecord, newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { holdsSharedVolumes } from '#model/shared-volumes.ts';
import { type ApiContext, proposeCommand, proposeOrThrow } from '#services/api/context.ts';
import { canTrashParts, withTrashRef } from '#services/api/move-to-trash.ts';
import { fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { RemovalView } from '#services/api/schemas-trash.ts';
import { untilGone } from '#services/api/stop-task.ts';
import { findBackup, findSlot, findSlots } from '#services/api/views-data.ts';
import { unbranchBackup } from '../core-checks.ts';
import { MAX_DISCARDED, trashBackups, trashDataSets } from '../core-trash.ts';
import { BackupId, VolumeParam } from './volumes.ts';

// Removes backups, branches and the data of removed tasks.

const KeepManual = flag('a branch that is also a backup of the history, or a manual one, stays as that');

export function removalRoutes(app: Routes, ctx: ApiContext): void {
  app.delete(
    '/volumes/:volume/backups/:backup',
    route('operator', 'Move a backup or branch to the trash', RemovalView, {
      params: Type.Object({ ...VolumeParam.properties, backup: BackupId }),
      querystring: Type.Object({ keepManual: KeepManual }),
    }),
    ({ params, query }) => discard(ctx, params.volume, [params.backup], query.keepManual),
  );
  app.post(
    '/volumes/:volume/discard',
    route('operator', 'Move several backups or branches to the trash, as one entry', RemovalView, {
      params: VolumeParam,
      body: fields({ backups: Type.Array(BackupId, { minItems: 1, maxItems: MAX_DISCARDED }), keepManual: KeepManual }),
    }),
    ({ params, body }) => discard(ctx, params.volume, body.backups, body.keepManual),
  );
  app.delete(
    '/volumes/:volume',
    route('operator', 'Move the data of a removed task, or the shared volumes of jobs, to the trash', RemovalView, {
      params: Type.Object({ volume: Type.String({ description: 'TASK.SLOT, or TASK for all of its replicas' }) }),
    }),
    ({ params }) => removeData(ctx, params.volume),
  );
}

const unchanged = ({ driver }: ApiContext): RemovalView => ({
  index: driver.peer.state().applied,
  copies: 0,
  changed: false,
});

async function discard(
  ctx: ApiContext,
  volume: string,
  ids: readonly string[],
  keepManual: boolean | undefined,
): Promise<RemovalView> {
  const { peer } = ctx.driver;
  const slot = findSlot(peer, volume);
  const set = slot.id;
  const chosen = [...new Set(ids.map((id) => findBackup(slot, id)))];
  const hasNewest = chosen.some((backup) => backup === newestBackup(slot.set));
  // The volume of a removed task is deleted with its last backup.
  if (slot.task === undefined && hasNewest && hasUnsavedWrites(peer.state(), set))
    throw new TaskOrgError('refused', `the replicated volume of ${set} has newer data than this backup`, {
      hint: `deploy its task again first, or delete all of its data with task-org volume rm ${set}`,
    });
  const isBranch = ({ root }: BackupRecord): boolean => slot.set?.branches.some((one) => one.root === root) === true;
  // `findBackup` prefers the backup to its undo point.
  const stays = (backup: BackupRecord): boolean =>
    keepManual === true && isBranch(backup) && (backup.pinned !== undefined || !('reason' in backup));
  let change = unchanged(ctx);
  for (const { root } of chosen.filter(stays))
    change = await proposeCommand(ctx, 'discard', unbranchBackup, { set, root });
  const roots = chosen.filter((backup) => !stays(backup)).map(({ root }) => root);
  if (roots.length === 0) return change;
  if (!canTrashParts(ctx)) return await proposeOrThrow(ctx, 'discard', { type: 'backup.drop', set, roots, all: false });
  return await withTrashRef(ctx, await proposeCommand(ctx, 'discard', trashBackups, { set, roots }));
}

async function removeData(ctx: ApiContext, volume: string): Promise<RemovalView> {
  const slots = findSlots(ctx.driver.peer, volume);
  const what = `volume rm ${volume}`;
  const task = slots.find((slot) => slot.task !== undefined)?.task;
  if (task !== undefined && holdsSharedVolumes(task.spec)) {
    // A cancelled job may still be stopping. The removal itself is refused while a job runs.
    if (task.desired === 'stopped') await untilGone(ctx, task);
    const removal = { type: 'task.remove', taskId: task.id, data: true, trash: { isUnsaved: false } } as const;
    return await withTrashRef(ctx, await proposeOrThrow(ctx, what, removal));
  }
  if (task !== undefined)
    throw new TaskOrgError('refused', `${volume} is the data of a task that is there`, {
      hint: `task-org rm --volumes ${task.spec.name} removes both`,
    });
  const sets = slots.map(({ id }) => id);
  if (sets.length > 0 && canTrashParts(ctx))
    return await withTrashRef(ctx, await proposeCommand(ctx, what, trashDataSets, { sets }));
  let change = unchanged(ctx);
  for (const set of sets) change = await proposeOrThrow(ctx, what, { type: 'backup.drop', set, roots: [], all: true });
  return change;
}

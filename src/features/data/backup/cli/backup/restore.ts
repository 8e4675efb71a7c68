import type { ApiClient } from '#client/api-client.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import type { RestoreView, VolumeDetail } from '#services/api/schemas-data.ts';
import { confirm } from '#terminal/confirm.ts';
import { note } from '#terminal/output.ts';
import { awaitData, noteCost, type RestoreOptions } from '#terminal/replaced-data.ts';
import { backupAt, backupById, describeBackup } from './select.ts';

/** Restores a task from a backup or branch, after explaining the consequences and asking for confirmation. */
export async function restoreFrom(
  client: ApiClient,
  task: string,
  backup: string | { readonly atMs: number },
  { yes, dryRun, verify, report }: RestoreOptions,
): Promise<void> {
  const path = `/v1/volumes/${encodeURIComponent(task)}`;
  const volume = await client.get<VolumeDetail>(path);
  const { id, node } = volume;
  const chosen = typeof backup === 'object' ? backupAt(volume, backup.atMs) : backupById(volume, backup);
  note(`${id} continues from ${describeBackup(chosen)}.`);
  const kept = volume.replication?.hasLostData
    ? 'the damaged copies stay on their disks, and get no undo point'
    : `the current data is kept as ${UNDO_POINT_TEXT}`;
  note(`Later writes are not in it; ${kept}.`);
  if (node !== null) note(`It runs on ${node}: it is stopped for this, and started again.`);
  await noteCost(client, [chosen], verify);
  if (dryRun) return;
  await confirm('Go on?', yes);
  const done = await client.json<RestoreView>('POST', `${path}/restore`, { backup: chosen.id, stop: true });
  const { former, warnings = [], into: set = id } = done;
  const items = [{ set, backup: done.backup, ...(former !== null && { former }) }];
  report({ items, warnings });
  await awaitData(client, items);
}

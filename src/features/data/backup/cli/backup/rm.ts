import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import type { VolumeDetail } from '#services/api/schemas-data.ts';
import type { RemovalView } from '#services/api/schemas-trash.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { print, shortId } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { backupById } from './select.ts';

export function rmCommand(backup: Command): void {
  const command = backup
    .command('rm <task> <backup...>')
    .description('move backups or branches to the trash')
    .option('-y, --yes', 'do not ask')
    .addHelpText('after', examples('task-org backup rm db 4x7aqz2ldm3e', 'task-org backup ls db --filter pinned=true'));
  clientAction(command, async (client, task: string, ids: string[], options: { yes?: boolean }) => {
    const path = `/v1/volumes/${encodeURIComponent(task)}`;
    const volume = await client.get<VolumeDetail>(path);
    // Check all ids first, so that a typo removes nothing.
    const backups = [...new Set(ids.map((id) => backupById(volume, id)))];
    const newest = backups.find((b) => b.newest);
    const isOffsite = volume.history === 'offsite';
    const removesAll = volume.kept.every((b) => b.kind === 'branch' || backups.includes(b));
    if (newest !== undefined && !volume.removed && !(isOffsite && removesAll))
      throw new TaskOrgError(
        'refused',
        `${shortId(newest.id)} is the current backup of ${volume.id}: failover needs it`,
        {
          hint: `remove it ${isOffsite ? 'together with all older backups' : 'after the next backup'}; nothing was removed`,
        },
      );
    await confirm(`Remove ${backups.map((b) => shortId(b.id)).join(', ')} of ${volume.id}?`, options.yes);
    const { trash } = await client.json<RemovalView>('POST', `${path}/discard`, {
      backups: backups.map(({ id }) => id),
    });
    for (const { id } of backups) print(shortId(id));
    noteDeletedData(trash, `that part of the history of ${volume.id}`);
  });
}

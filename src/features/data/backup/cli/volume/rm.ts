import type { Command } from 'commander';
import { ignoreNotFound } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { RemovalView } from '#services/api/schemas-trash.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { listVolumes } from '../backup/ls.ts';

export function rmCommand(volume: Command): void {
  const command = volume
    .command('rm <task...>')
    .description('move the data of removed tasks to the trash')
    .option('-y, --yes', 'do not ask');
  command.addHelpText('after', examples('task-org volume rm db', 'task-org volume ls --filter removed=true'));
  clientAction(command, async (client, tasks: string[], options: { yes?: boolean }) => {
    // An unknown task is reported in its turn.
    for (const task of tasks)
      for (const { id, backups, sizeBytes } of (await listVolumes(client, task).catch(ignoreNotFound))?.items ?? [])
        note(`${id} has ${formatBytes(sizeBytes)} in ${backups} backup(s)`);
    await confirm(`Remove all data of ${tasks.join(', ')}?`, options.yes);
    for (const task of tasks) {
      const { items } = await listVolumes(client, task);
      const { trash } = await client.json<RemovalView>('DELETE', `/v1/volumes/${encodeURIComponent(task)}`);
      for (const { id } of items) print(id);
      noteDeletedData(trash);
    }
  });
}

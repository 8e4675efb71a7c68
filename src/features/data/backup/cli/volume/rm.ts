import type { Command } from 'commander';
import { ignoreNotFound } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { noteFreedSpace } from '#terminal/freed-space.ts';
import { note, print } from '#terminal/output.ts';
import { listVolumes } from '../backup/ls.ts';

export function rmCommand(volume: Command): void {
  const command = volume
    .command('rm <task...>')
    .description('permanently remove the data of removed tasks')
    .option('-y, --yes', 'do not ask');
  command.addHelpText('after', examples('task-org volume rm db', 'task-org volume ls --filter removed=true'));
  clientAction(command, async (client, tasks: string[], options: { yes?: boolean }) => {
    // An unknown task is reported in its turn.
    for (const task of tasks)
      for (const { id, backups, sizeBytes } of (await listVolumes(client, task).catch(ignoreNotFound))?.items ?? [])
        note(`${id} has ${formatBytes(sizeBytes)} in ${backups} backup(s), which do not go to the trash`);
    await confirm(`Remove all data of ${tasks.join(', ')} permanently?`, options.yes);
    for (const task of tasks) {
      const { items } = await listVolumes(client, task);
      for (const { id } of items) {
        await client.json('DELETE', `/v1/volumes/${encodeURIComponent(id)}`);
        print(id);
      }
    }
    noteFreedSpace();
  });
}

import type { Command } from 'commander';
import type { BackupView } from '#services/api/schemas-data.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { note, print, shortId } from '#terminal/output.ts';
import { listBackups, listVolumes } from './ls.ts';

export function releaseCommand(backup: Command): void {
  const command = backup
    .command('release <task>')
    .description('let held backups expire again')
    .addHelpText('after', examples('task-org backup release db'));
  clientAction(command, async (client, task: string) => {
    const held: BackupView[] = (await listBackups(client, task)).items.filter((b) => b.held);
    // A held off-site snapshot is not among the backups.
    const sets = (await listVolumes(client, task)).items.filter((one) => one.held);
    if (sets.length === 0) note(`${task} has no held backup`);
    for (const { id: set } of sets) await client.json('POST', `/v1/volumes/${encodeURIComponent(set)}/release`);
    for (const { id } of held) print(shortId(id));
  });
}

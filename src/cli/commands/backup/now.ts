import type { Command } from 'commander';
import type { BackupView } from '../../../services/api/schemas-data.ts';
import type { ApiClient } from '../../client.ts';
import { examples, withClient } from '../../command.ts';
import { bytes, note, print, shortId } from '../../output.ts';

export function nowCommand(backup: Command): void {
  const command = backup
    .command('now <task...>')
    .description('take a manual backup, kept until `backup rm`; returns once other machines have it');
  command.addHelpText('after', examples('task-org backup now db'));
  command.action(withClient(command, (client, tasks: string[]) => backUpNow(client, tasks, false)));
}

/** One after another, each with a line for people. */
export async function backUpNow(client: ApiClient, tasks: readonly string[], memory: boolean): Promise<void> {
  for (const task of tasks) {
    const path = `/v1/tasks/${encodeURIComponent(task)}/backup?pin=true${memory ? '&memory=true' : ''}`;
    const { items, warnings = [] } = await client.json<{ items: BackupView[]; warnings?: string[] }>('POST', path);
    for (const b of items)
      print(`${b.set} ${shortId(b.id)}, ${b.files} files, ${bytes(b.sizeBytes)}, on ${b.holders.join(', ')}`);
    if (items.some((b) => b.pinned === undefined))
      warnings.push('this backup will expire: upgrade the peer to keep manual backups');
    for (const warning of warnings) note(`warning: ${warning}`);
  }
}

import type { Command } from 'commander';
import type { ApiClient } from '../../../../client/api-client.ts';
import { toTaskOrgError } from '../../../../model/errors.ts';
import type { BackupView } from '../../../../services/api/schemas-data.ts';
import { clientAction, examples } from '../../../../terminal/command.ts';
import { bytes, note, print, shortId } from '../../../../terminal/output.ts';

export function nowCommand(backup: Command): void {
  const command = backup
    .command('now <task...>')
    .description('take a manual backup, kept until `backup rm`; returns once other machines have it');
  command.addHelpText('after', examples('task-org backup now db'));
  clientAction(command, (client, tasks: string[]) => backUpNow(client, tasks, false));
}

interface BackupResult {
  readonly items: readonly BackupView[];
  readonly warnings?: readonly string[];
}

async function requestBackup(client: ApiClient, task: string, memory: boolean): Promise<BackupResult> {
  const path = `/v1/tasks/${encodeURIComponent(task)}/backup?memory=${memory}`;
  try {
    return await client.json<BackupResult>('POST', `${path}&pin=true`);
  } catch (error) {
    // A 0.1.0 peer rejects the parameter.
    if (toTaskOrgError(error).code !== 'invalid_input') throw error;
    const { items } = await client.json<BackupResult>('POST', path);
    return { items, warnings: ['this backup will expire: upgrade the peer to keep manual backups'] };
  }
}

export async function backUpNow(client: ApiClient, tasks: readonly string[], memory: boolean): Promise<void> {
  for (const task of tasks) {
    const { items, warnings = [] } = await requestBackup(client, task, memory);
    for (const b of items)
      print(`${b.set} ${shortId(b.id)}, ${b.files} files, ${bytes(b.sizeBytes)}, on ${b.holders.join(', ')}`);
    for (const warning of warnings) note(`warning: ${warning}`);
  }
}

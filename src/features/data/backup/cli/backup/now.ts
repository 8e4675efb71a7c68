import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { note } from '#terminal/output.ts';
import { backUpStack, expectCopies, printBackup } from './stack.ts';

export function nowCommand(backup: Command): void {
  const command = backup
    .command('now [task...]')
    .description('take a manual backup, kept until `backup rm`; returns once other machines have it')
    .option('--stack <name>', 'every data set of this Compose project, at the same time');
  command.addHelpText('after', examples('task-org backup now db', 'task-org backup now --stack shop'));
  clientAction(command, (client, tasks: string[], { stack }: { stack?: string }) => {
    if ((stack === undefined) === (tasks.length === 0))
      throw new TaskOrgError('invalid_input', 'give either tasks or --stack NAME');
    return stack === undefined ? backUpNow(client, tasks, false) : backUpStack(client, stack);
  });
}

interface BackupResult {
  readonly items: readonly BackupView[];
  readonly warnings?: readonly string[];
}

export async function backUpNow(client: ApiClient, tasks: readonly string[], memory: boolean): Promise<void> {
  const taken: BackupView[] = [];
  for (const task of tasks) {
    const path = `/v1/tasks/${encodeURIComponent(task)}/backup?memory=${memory}&pin=true`;
    const { items, warnings = [] } = await client.json<BackupResult>('POST', path);
    for (const b of items) printBackup(b);
    // Each says that a backup will expire, although it was asked to stay.
    for (const warning of warnings) note(`warning: ${warning}`);
    if (warnings.length > 0) process.exitCode = 1;
    taken.push(...items);
  }
  await expectCopies(client, taken);
}

import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { addSourceOptions, type SourceFlags } from '#features/data/export/cli.ts';
import type { TaskPath } from '../restore/paths.ts';
import { withSource } from './source.ts';

export function cpCommand(offsite: Command): void {
  const command = offsite
    .command('cp')
    .description('copy a file or directory out of a snapshot to this machine')
    .argument('<target>', 'name or URL of a target, or the directory of an export; only a name needs a cluster')
    .argument('<from>', 'TASK:/path')
    .argument('<to>', 'a directory to copy into, or the name of the copy');
  addSourceOptions(command);
  command.addHelpText(
    'after',
    examples(
      'task-org offsite cp cloud db:/data/dump.sql .',
      'task-org offsite cp /mnt/usb/home wiki:/data ./wiki --key-file home.key --at 2026-05-31',
    ),
  );
  clientAction(command, async (client, target: string, from: string, to: string, flags: SourceFlags) => {
    const path = parseTaskPath(from);
    const { copyOut } = await import('../restore/files.ts');
    await withSource(client, target, flags, (source) => copyOut(source, path, to));
  });
}

function parseTaskPath(text: string): TaskPath {
  const [, task, path] = /^([^:]+):(.+)$/s.exec(text) ?? [];
  if (task === undefined || path === undefined)
    throw new TaskOrgError('invalid_input', `${text}: expected TASK:/path, such as db:/data/dump.sql`);
  return { task, path };
}

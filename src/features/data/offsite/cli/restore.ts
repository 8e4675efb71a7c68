import { type Command, Option } from 'commander';
import { PART_OF_DATABASE } from '#model/databases.ts';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { verifyOption } from '#terminal/verify-option.ts';
import { addSourceOptions, type SourceFlags } from '#features/data/export/cli.ts';
import type { Source } from '#features/data/export/client.ts';
import type { FeatureRestores } from '#features/restore-hooks.ts';
import type { TaskPath } from '../restore/paths.ts';
import type { TasksRequest } from '../restore/tasks.ts';

type Flags = SourceFlags & Omit<TasksRequest, 'names'> & { readonly only?: string[]; readonly partOfDatabase?: true };

export function restoreCommand(offsite: Command, loadRestores: () => Promise<FeatureRestores>): void {
  const command = offsite
    .command('restore', { hidden: true })
    .description('restore tasks, a stack or one path from a snapshot; the current data is kept as an undo point')
    .argument('<target>', 'name or URL of a target, or the directory of an export')
    .argument('[task...]', 'TASK, TASK.SLOT, or a single TASK:/path')
    .option('--stack <name>', 'every task of this Compose project, all or none')
    .option('--skip-image <image...>', 'do not restore these images of missing tasks; machines pull them')
    .option('--staging-dir <dir>', 'where their images wait until all is checked (default: ~/.cache/task-org)')
    .option('--part-of-database', PART_OF_DATABASE)
    .addOption(verifyOption())
    .option('-y, --yes', 'do not ask')
    // The hints that it shares with `cluster restore` name this flag.
    .addOption(new Option('--only <task...>').hideHelp());
  addSourceOptions(command);
  command.addHelpText(
    'after',
    examples(
      'task-org offsite restore cloud db',
      'task-org offsite restore cloud --stack shop --at 2d',
      'task-org offsite restore cloud wiki:/data/pages/index.md --at 2026-05-31',
    ),
  );
  clientAction(command, async (client, target: string, given: string[], flags: Flags) => {
    const { stack, yes, partOfDatabase, only = [] } = flags;
    const names = [...given, ...only];
    const [path] = names.filter((name) => name.includes(':')).map(parseTaskPath);
    if ((stack === undefined) === (names.length === 0) || (path !== undefined && names.length > 1))
      throw new TaskOrgError('invalid_input', 'give either tasks, or --stack NAME, or one TASK:/path', {
        hint: 'task-org offsite restore --help',
      });
    await withSource(client, target, flags, async (source) => {
      if (path !== undefined)
        return (await import('../restore/files.ts')).restorePath(client, source, path, {
          yes,
          mayDelete: true,
          partOfDatabase,
        });
      const { restoreTasks } = await import('../restore/tasks.ts');
      await restoreTasks(client, source, { ...flags, names }, await loadRestores());
    });
  });
}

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

export async function withSource(
  client: ApiClient,
  target: string,
  flags: SourceFlags,
  work: (source: Source) => Promise<void>,
): Promise<void> {
  const [{ openSource }, { openTarget }] = await Promise.all([
    import('#features/data/export/client.ts'),
    import('../client.ts'),
  ]);
  const source = await openSource(client, target, flags, openTarget);
  await work(source).finally(() => source.close());
}

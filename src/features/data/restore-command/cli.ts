import { type Command, Option } from 'commander';
import { PART_OF_DATABASE } from '#model/databases.ts';
import type { ApiClient } from '#client/api-client.ts';
import type { FeatureRestores } from '#features/restore-hooks.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { addConnectionOptions } from '#terminal/connection-options.ts';
import { verifyOption } from '#terminal/verify-option.ts';
import { showRestorable } from './cli/choices.ts';
import { restoreFromCluster } from './cli/from-cluster.ts';
import { restoreFromSnapshot, restoreTasksFromSnapshot } from './cli/from-snapshot.ts';
import { recallFromTrash, restoreFromTrash } from './cli/from-trash.ts';
import { explainInterrupt } from './cli/outcome.ts';
import { restoreOnePath } from './cli/path.ts';
import { checkSeveralTasks, type Flags, readRequest } from './cli/request.ts';

const NOTES = `
A stack goes back with its Compose files, its images and its data. Its present
state becomes a point of its history, and the output has the command that
undoes the restore. Files that were added to a folder stay, unless you pass
--delete.

Without --at or --backup it changes nothing and lists the choices, except that
it offers the last version of a path that is missing. Without a name it lists
what has backups.

To see a stack's points:    task-org history STACK
To look at one first:       task-org try STACK --at WHEN
To find a deleted file:     task-org volume files TASK --deleted
If every machine is gone:   task-org cluster restore --help`;

function addOptions(command: Command): void {
  const option = (flags: string, help: string, conflicts: string) => new Option(flags, help).conflicts(conflicts);
  command
    .option(
      '--at <when>',
      'a point of task-org history, an age (2h), a time (2026-05-31T08:00, local unless it has a zone), the end of a date, yesterday or now',
    )
    .addOption(
      option('--backup <id>', 'a backup, a branch or TARGET@TIME; for a stack, ids separated by commas', 'offsite'),
    )
    .option('--offsite', "use off-site snapshots instead of the cluster's own backups")
    .addOption(option('--from <target>', 'the same, from this target, URL or directory of an export', 'backup'))
    .addOption(
      new Option(
        '--trash [id]',
        'bring back a stack, a task, backups or a secret that was removed in the last 7 days; without a name, list them',
      ).conflicts(['at', 'backup', 'offsite', 'from', 'delete', 'verify']),
    )
    .option('--stack <name>', 'a Compose project, if a task has the same name')
    .addOption(new Option('--data-only', 'for a stack: keep its present files and images').conflicts('trash'))
    .option('--mix-times', "for a stack: each service's own last backup up to --at, instead of a common instant")
    .option('--delete', "also delete a folder's entries that were added since")
    .option('--whole-database', 'if the path touches a database, restore all files of that database')
    .addOption(option('--part-of-database', PART_OF_DATABASE, 'wholeDatabase'))
    .option('--dry-run', 'only show the plan')
    .addOption(verifyOption())
    .option('-y, --yes', 'do not ask')
    .addOption(formatOption('of the choices: table, or json (one object a line)'))
    .optionsGroup('Rarely needed, with --offsite or --from:')
    .option('--key-file <file>', 'file with the recovery key of a URL or directory; -: standard input')
    .option('--cluster <id>', 'whose snapshots to use, if there are those of several clusters')
    .option('--skip-image <image...>', 'do not restore these images of missing tasks; machines pull them')
    .option('--staging-dir <dir>', 'where their images wait until all is checked');
  addConnectionOptions(command).optionsGroup('Options:');
}

async function restoreSeveral(
  client: ApiClient,
  names: readonly string[],
  flags: Flags,
  loadRestores: () => Promise<FeatureRestores>,
): Promise<void> {
  checkSeveralTasks(names, flags);
  explainInterrupt(flags);
  await restoreTasksFromSnapshot(client, names, flags, loadRestores);
}

export function restoreCommand(program: Command, loadRestores: () => Promise<FeatureRestores>): void {
  const command = program
    .command('restore')
    .usage('[options] [TASK:PATH | TASK... | STACK]')
    .description('take a stack, a task, a folder or a file back to an earlier state')
    .argument(
      '[task...]',
      "TASK:PATH, a task, TASK.SLOT, or a stack; in a project's folder also a service. From a snapshot also several tasks, all or none",
    );
  addOptions(command);
  const lines = examples(
    'task-org restore shop --at yesterday          # a stack, also after down -v',
    'task-org restore shop                         # lists its points',
    'task-org restore photos:/data/cat.jpg         # a deleted file',
    'task-org restore wiki:/data/pages --at 2h     # a folder',
    'task-org restore db --at 10m                  # the data of one task',
    'task-org restore shop --offsite --at now      # a stack, even a removed one',
  );
  command.addHelpText('after', `${NOTES}\n${lines}`);
  clientAction(command, async (client: ApiClient, names: string[], flags: Flags) => {
    if (names.length > 1) return await restoreSeveral(client, names, flags, loadRestores);
    const [name] = names;
    // The first argument is as it was typed, and `name` has a service's task in its place.
    const request = readRequest(name, command.args[0], flags);
    if (request.kind !== 'path') explainInterrupt(flags);
    const task = request.kind === 'path' ? request.text.split(':')[0] : (request.names?.task ?? request.names?.stack);
    if (task !== undefined && !(await recallFromTrash(client, task, flags))) return;
    if (request.kind === 'path') await restoreOnePath(client, request.text, flags);
    else if (flags.trash !== undefined) await restoreFromTrash(client, request.names, flags);
    else if (request.isOffsite) await restoreFromSnapshot(client, request.names, flags, loadRestores);
    else if (request.names === undefined) await showRestorable(client, flags);
    else await restoreFromCluster(client, request.names, flags);
  });
}

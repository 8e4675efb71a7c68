import { type Command, Option } from 'commander';
import { clientAction, collect, examples, whole } from '#terminal/command.ts';
import { buildCommand, pushCommand } from './cli/build-command.ts';
import { addCompatibility } from './cli/compatibility.ts';
import { configCommand } from './cli/config.ts';
import { cpCommand } from './cli/cp.ts';
import type { DownFlags } from './cli/down-services.ts';
import { execCommand } from './cli/exec.ts';
import { imagesCommand } from './cli/images.ts';
import { lsCommand, psCommand } from './cli/listings.ts';
import { logsCommand } from './cli/logs.ts';
import { portCommand } from './cli/port.ts';
import { loadOptions, projectName } from './cli/project.ts';
import { pullCommand, runCommand } from './cli/run-command.ts';
import { scaleCommand } from './cli/scale.ts';
import { stateCommands, withTimeout } from './cli/state.ts';
import { statsCommand } from './cli/stats.ts';
import { topCommand } from './cli/top.ts';
import { createCommand, upCommand } from './cli/up-command.ts';
import { versionCommand } from './cli/version.ts';
import { waitCommand } from './cli/wait-command.ts';

/** `addOthers` defines the commands of features that build on this one. */
export function composeCommands(
  program: Command,
  addOthers?: (compose: Command, projectName: () => Promise<string>) => void,
): void {
  const compose = program
    .command('compose')
    .description('run a Compose project on the cluster')
    .option('-f, --file <file>', 'Compose file, or - for standard input (repeatable)', collect, [])
    .option('-p, --project-name <name>', 'project name; by default from the file or its directory')
    .option('--project-directory <dir>', "where relative paths start; by default the first file's directory")
    .option('--profile <name>', 'enable a profile (repeatable)', collect, [])
    .option('--env-file <file>', 'variables to use instead of .env (repeatable)', collect, []);
  upCommand(compose);
  createCommand(compose);
  downCommand(compose);
  psCommand(compose);
  logsCommand(compose);
  execCommand(compose);
  cpCommand(compose);
  runCommand(compose);
  pullCommand(compose);
  stateCommands(compose);
  scaleCommand(compose);
  waitCommand(compose);
  topCommand(compose);
  statsCommand(compose);
  imagesCommand(compose);
  portCommand(compose);
  lsCommand(compose);
  configCommand(compose);
  checkoutCommand(compose);
  buildCommand(compose);
  pushCommand(compose);
  versionCommand(compose);
  for (const command of compose.commands)
    command.addHelpText('after', examples(`task-org compose ${command.name()} ${EXAMPLES[command.name()] ?? 'web'}`));
  addOthers?.(compose, () => projectName(compose));
  addCompatibility(compose);
}

const EXAMPLES: Readonly<Record<string, string>> = {
  up: '--wait',
  down: '-v',
  kill: '-s HUP web',
  rm: '-sf web',
  ps: '-a',
  logs: '-f web',
  exec: 'db psql -U postgres',
  run: '--rm web ./manage.py migrate',
  cp: 'db:/tmp/dump.sql .',
  'restore-files': 'shop-conf-1a2b3c4d 9f3c01ab52e7',
  scale: 'web=3',
  wait: 'migrate',
  stats: '--no-stream',
  port: 'web 80',
  version: '--short',
  ls: '--format json',
  config: '--format json',
  checkout: './shop',
};

function checkoutCommand(compose: Command): void {
  const command = compose
    .command('checkout <directory>')
    .description('write the files that the cluster keeps of a project into a new folder')
    .option('--revision <number>', 'an earlier revision', whole(1));
  clientAction(command, async (client, directory: string, { revision }: { revision?: number }) =>
    (await import('./cli/checkout.ts')).checkout(client, await projectName(compose), directory, revision),
  );
}

function downCommand(compose: Command): void {
  const command = withTimeout(compose.command('down [service...]'))
    .description("stop and remove the file's services, or the named ones and their dependents; their data stays")
    .option(
      '-v, --volumes',
      'also delete the volumes that the files name, with their backups, but no binds or external volumes; task-org restore --trash brings them back for 7 days',
    )
    .addOption(
      new Option(
        '--rmi <which>',
        'also remove unused images from every machine; local: only those built without an image name',
      ).choices(['local', 'all']),
    )
    .option(
      '-y, --yes',
      'do not ask before -v deletes volumes without backups, or with -p alone binds and external volumes, or if the stack came from another file',
    )
    .option(
      '--remove-orphans',
      'also remove services that are no longer in the file, or a stack that came from an unrelated file',
    );
  clientAction(command, async (client, services: string[], flags: DownFlags) =>
    (await import('./cli/down.ts')).down(client, await loadOptions(compose), flags, services),
  );
}

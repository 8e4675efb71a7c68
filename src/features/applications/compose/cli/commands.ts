import { type Command, Option } from 'commander';
import { clientAction, whole } from '#terminal/command.ts';
import { buildCommand, pushCommand } from './build-command.ts';
import { configCommand } from './config.ts';
import { cpCommand } from './cp.ts';
import type { DownFlags } from './down-services.ts';
import { execCommand } from './exec.ts';
import { imagesCommand } from './images.ts';
import { lsCommand, psCommand } from './listings.ts';
import { logsCommand } from './logs.ts';
import { portCommand } from './port.ts';
import { loadOptions, projectName } from './project.ts';
import { pullCommand, runCommand } from './run-command.ts';
import { scaleCommand } from './scale.ts';
import { stateCommands, withTimeout } from './state.ts';
import { statsCommand } from './stats.ts';
import { topCommand } from './top.ts';
import { createCommand, upCommand } from './up-command.ts';
import { versionCommand } from './version.ts';
import { waitCommand } from './wait-command.ts';

export function allCommands(compose: Command): void {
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
}

function checkoutCommand(compose: Command): void {
  const command = compose
    .command('checkout <directory>')
    .description('write the files that the cluster keeps of a project into a new folder')
    .option('--revision <number>', 'an earlier revision', whole(1));
  clientAction(command, async (client, directory: string, { revision }: { revision?: number }) =>
    (await import('./checkout.ts')).checkout(client, await projectName(compose), directory, revision),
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
    (await import('./down.ts')).down(client, await loadOptions(compose), flags, services),
  );
}

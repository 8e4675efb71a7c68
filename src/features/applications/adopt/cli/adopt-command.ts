import { type Command, InvalidArgumentError, Option } from 'commander';
import { clientAction, collect, examples, formatOption } from '#terminal/command.ts';
import { storageOption } from '#terminal/storage-option.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import type { AdoptFlags } from './adopt-flags.ts';

/** Options that apply only to a move. */
const MOVING = ['all', 'storage', 'volume', 'to', 'backup', 'replaceData', 'address', 'priority'];

function collectPriority(text: string, earlier: AdoptFlags['priority'] = []): AdoptFlags['priority'] {
  const [, project, number] = /^(?:([^=]+)=)?([+-]?\d+)$/.exec(text.trim()) ?? [];
  const priority = Number(number);
  if (!(Math.abs(priority) <= 1000))
    throw new InvalidArgumentError('expected a whole number from -1000 to 1000, or PROJECT=NUMBER');
  return [...earlier, { ...(project !== undefined && { project }), priority }];
}

function collectBackup(text: string, earlier: AdoptFlags['backup'] = []): AdoptFlags['backup'] {
  const [, service, word] = /^(?:([^=]+)=)?(.*)$/.exec(text.trim()) ?? [];
  const choice = (['cluster', 'one-machine', 'offsite', 'off'] as const).find((one) => one === word);
  if (choice === undefined)
    throw new InvalidArgumentError('expected cluster, one-machine, offsite or off, optionally after SERVICE=');
  return [...earlier, { ...(service !== undefined && { service }), choice }];
}

export function adoptCommand(program: Command): void {
  const command = program
    .command('adopt [project]')
    .description("move a Compose project or a container from this machine's Docker into the cluster, with its data")
    .addOption(new Option('--all', "every Compose project of this machine's Docker").conflicts(['file', 'envFile']))
    .option('--dry-run', 'print the plan, and change nothing')
    .option('-f, --file <file>', "Compose file, instead of those that Docker's labels name (repeatable)", collect, [])
    .option('--env-file <file>', 'variables to use instead of .env (repeatable)', collect, [])
    .addOption(storageOption().conflicts('all'))
    .addOption(
      new Option('--volume <service:path>', 'take a directory of the container itself along as a volume (repeatable)')
        .argParser(collect)
        .default([])
        .conflicts('all'),
    )
    .addOption(
      new Option('--to <node>', 'copy data that does not fit here to that machine, and start it there').conflicts(
        'all',
      ),
    )
    .addOption(
      new Option(
        '--backup <[service=]where>',
        'where backups are kept: cluster, one-machine, offsite, off (repeatable)',
      )
        .argParser(collectBackup)
        .conflicts('all'),
    )
    .option('--replace-data', "replace data that the cluster has of this project by Docker's; the former is kept")
    .option('--address <ip>', 'also give the cluster this floating address, for all ports and domains')
    .option(
      '--priority <[project=]n>',
      'a project with a higher one is back first after a failover (repeatable)',
      collectPriority,
    )
    .option('--wait-timeout <duration>', 'go back to Docker if the services are not healthy by then', wholeSeconds(1))
    .addOption(
      new Option('--remove-originals', "instead, delete Docker's containers and data of an adopted project").conflicts(
        MOVING,
      ),
    )
    .option('-y, --yes', 'do not ask')
    .addOption(formatOption('table, or json (one object for each project)'))
    .addHelpText('after', examples('sudo task-org adopt', 'sudo task-org adopt --all --dry-run'));
  clientAction(command, async (client, project: string | undefined, flags: AdoptFlags) => {
    if (flags.removeOriginals) return (await import('./remove-originals.ts')).removeOriginals(client, project, flags);
    return (await import('./adopt.ts')).adopt(client, project, flags);
  });
}

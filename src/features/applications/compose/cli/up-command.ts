import { type Command, Option } from 'commander';
import { clientAction, collect, formatOption } from '#terminal/command.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import type { UpFlags } from './up-flags.ts';
import { optionsOrStored } from './project.ts';
import { storageOption } from '#terminal/storage-option.ts';
import { pullOption } from './run-command.ts';

const attachedOnly = (flags: string, description: string): Option =>
  new Option(flags, description).conflicts(['detach', 'wait', 'start']);

export function upCommand(compose: Command): void {
  const command = compose
    .command('up [service...]')
    .description('create or update the services, all or none')
    .option('-d, --detach', 'return once the services have started')
    .option('--wait', 'return once they are healthy')
    .option('--wait-timeout <duration>', 'give up waiting after this time', wholeSeconds(1))
    .option(
      '--dry-run',
      'print the plan, and whether each mount survives the loss of a machine; fail if up would refuse it',
    )
    .addOption(
      new Option('--check', 'as --dry-run, but also fail if up would ask, or no peer answers').implies({
        dryRun: true,
      }),
    )
    .option('--build', 'build images even if they exist')
    .option('--no-build', 'build no images')
    .addOption(pullOption())
    .option('--quiet-pull', 'pull without printing progress')
    .option('--force-recreate', 'also replace unchanged containers')
    .option('--no-recreate', 'leave existing services as they are, even if they have changed')
    .option('--no-deps', 'neither start nor wait for the services that the named ones depend on')
    .option('--no-start', 'create or update the services without starting any; a replaced one stops')
    .option('--scale <service=number>', "replicas, instead of the file's (repeatable)", collect, [])
    .option(
      '-t, --timeout <duration>',
      'time for containers to stop, instead of stop_grace_period',
      wholeSeconds(0, 600),
    )
    .addOption(attachedOnly('--abort-on-container-exit', 'stop all services when one exits'))
    .addOption(
      attachedOnly('--abort-on-container-failure', 'stop all services when one fails').conflicts(
        'abortOnContainerExit',
      ),
    )
    .addOption(
      attachedOnly('--exit-code-from <service>', "stop all services when one exits, and return this one's exit code"),
    )
    .option('--no-color', 'no colours in the logs')
    .option('--no-log-prefix', 'leave the service name out of the logs')
    .option('--timestamps', 'show timestamps in the logs')
    .option('--remove-orphans', 'remove services that are no longer in the file; their data stays')
    .option('--import-volumes', "fill new volumes from the local engine's volumes of this project")
    .addOption(
      new Option('--replace-volumes', "also import over the cluster's volumes; their former data is kept").implies({
        importVolumes: true,
      }),
    )
    .option('--import-binds', "copy this machine's writable host paths into volumes that fail over; the originals stay")
    .addOption(storageOption())
    .option('--binds-on <node>', 'the machine whose files in writable host paths count, where that is unclear')
    .addOption(
      new Option(
        '--replication <mode>',
        'for services without a setting of their own; none fails over from the last backup',
      ).choices(['sync', 'none']),
    )
    .option('--delete-files', 'deliver relative binds even if that deletes many files, or brings older ones')
    .option('--use-project <path>', "replace a bind's whole mount by the project's files (repeatable)", collect, [])
    .option(
      '--use-cluster <path>',
      "keep a bind's mount, and ignore the project's present edits (repeatable)",
      collect,
      [],
    )
    .option(
      '-y, --yes',
      "do not ask when a bind's data would no longer be mounted, history ends, or the stack came from another file",
    )
    .addOption(formatOption('table, or json'));
  clientAction(command, async (client, services: string[], flags: UpFlags) =>
    (await import('./up.ts')).up(client, await optionsOrStored(compose, () => client), services, flags),
  );
}

/** The options of `up` that `create` has too. */
const CREATE_OPTIONS = ['build', 'dryRun', 'pull', 'quietPull', 'recreate', 'removeOrphans', 'scale', 'yes'];

/** Call this after `upCommand`. */
export function createCommand(compose: Command): void {
  const command = compose
    .command('create [service...]')
    .description('create or update the services, as up --no-start does');
  for (const option of compose.commands.find((one) => one.name() === 'up')?.options ?? [])
    if (CREATE_OPTIONS.includes(option.attributeName())) command.addOption(option);
  clientAction(command, async (client, services: string[], flags: UpFlags) =>
    (await import('./up.ts')).up(client, await optionsOrStored(compose, () => client), services, {
      ...flags,
      start: false,
    }),
  );
}

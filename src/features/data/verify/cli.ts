import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { addConnectionOptions, hasConnectionOptions } from '#terminal/connection-options.ts';
import type { SourceFlags } from '#features/data/export/cli.ts';
import type { TargetOptions } from './offsite.ts';
import { type Row, report } from './rows.ts';
import { verifyVolumes } from './volumes.ts';

interface Options extends TargetOptions, SourceFlags {
  readonly offsite?: string | true;
  readonly from?: string;
}

const DESCRIPTION = 'read stored data to find damage: backups against the live files, and replicated copies';

async function rowsOf(client: ApiClient, name: string | undefined, options: Options): Promise<Row[]> {
  const { offsite, from, format } = options;
  const mistake =
    (name !== undefined && (offsite ?? from) !== undefined && 'snapshots are verified whole; leave out the name') ||
    ((options.sample || options.all || options.detach) && !offsite && '--sample, --all and --detach need --offsite') ||
    ((options.keyFile || hasConnectionOptions(options)) && !from && '--key-file and connection flags need --from');
  if (mistake) throw new TaskOrgError('invalid_input', mistake);
  if ((offsite ?? from) === undefined)
    return await verifyVolumes(client, name, ['backup', 'copies'], format === 'json');
  const { verifyLocation, verifyTargets } = await import('./offsite.ts');
  if (from !== undefined) return await verifyLocation(client, from, options);
  return await verifyTargets(client, offsite === true ? undefined : offsite, options);
}

const addTargetOptions = (command: Command): Command =>
  command
    .option('--sample <size>', "with --offsite: how much to read, e.g. 1g (default: the target's sample)")
    .addOption(new Option('--all', 'with --offsite: read everything').conflicts('sample'))
    .option('-d, --detach', 'with --offsite: do not wait for the result')
    .addOption(formatOption('table, or json (one object a line)'));

export function verifyCommand(program: Command): void {
  const command = program
    .command('verify [name]')
    .description(`${DESCRIPTION}. The name is a stack, a task or a volume (default: all)`)
    .option('--offsite [target]', 'have the cluster verify its off-site targets instead, or this one');
  addTargetOptions(command)
    .addOption(
      new Option('--from <location>', 'read all of a directory, URL or target from this machine').conflicts('offsite'),
    )
    .option('--key-file <file>', 'with --from: the recovery key, to name the tasks that damage affects');
  addConnectionOptions(command).addHelpText(
    'after',
    `
It exits with 1 if it finds damage, and otherwise with 3 if a check could not be completed.
task-org try NAME --check shows whether the application starts from its backups.
${examples('task-org verify', 'task-org verify shop', 'task-org verify --offsite --all', 'task-org verify --from /mnt/usb/home')}`,
  );
  clientAction(command, async (client, name: string | undefined, options: Options) =>
    report(await rowsOf(client, name, options), options.format),
  );
}

/** Adds the hidden `backup verify`, `volume verify` or `offsite verify` of release 0.8.0 to that family of commands. */
export function verifyAlias(family: Command, check: Row['check']): void {
  const argument = { backup: '[task]', copies: '<task>', snapshots: '[name]' }[check];
  const command = family.command(`verify ${argument}`, { hidden: true }).description('see task-org verify');
  if (check === 'snapshots') addTargetOptions(command);
  clientAction(command, async (client, name: string | undefined, options: Options) => {
    if (check !== 'snapshots') return report(await verifyVolumes(client, name, [check], false));
    report(await rowsOf(client, undefined, { ...options, offsite: name ?? true }), options.format);
  });
}

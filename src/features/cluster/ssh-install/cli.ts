import type { Command } from 'commander';
import { PROGRAM_DIR } from '#adapters/host/own-release.ts';
import { readTextFile } from '#adapters/host/text-file.ts';
import { hasCode } from '#model/errors.ts';
import { examples, formatOption } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, printList, printWarnings } from '#terminal/output.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { addReleaseForm, UPGRADE_EXAMPLES } from '#features/cluster/peer-upgrades/cli.ts';
import type { PackageOffer } from './operations.ts';

const OPERATIONS = [
  ['up', 'install, start and join the machines of a hosts file over SSH'],
  ['upgrade', "upgrade one machine at a time: to RELEASE, or over SSH to this release and the file's options"],
  ['down', 'stop the tasks and peers of a hosts file; data is kept'],
] as const;

interface Options {
  readonly file: string;
  readonly sshConfig?: string;
  readonly release?: string;
  readonly timeout: number;
  readonly format: string;
  readonly yes?: boolean;
  readonly installPackages?: boolean;
}

const packageOffer = (isAllowed: boolean | undefined): PackageOffer => ({
  warn: (line) => printWarnings([line]),
  consent: async (lines) => {
    for (const line of lines) note(line);
    try {
      await confirm('Install these packages?', isAllowed);
      return true;
    } catch (error) {
      if (!hasCode(error, 'refused')) throw error;
      printWarnings(['going on without these packages; --install-packages installs them']);
      return false;
    }
  },
});

async function provision(operation: (typeof OPERATIONS)[number][0], options: Options): Promise<void> {
  const hosts = (await import('./model.ts')).parseHosts(readTextFile(options.file), options.file);
  if (operation === 'down') await confirm(`Stop all tasks and peers on the hosts of ${options.file}?`, options.yes);
  const { localRelease, publishedRelease } = await import('./release.ts');
  const release = options.release === undefined ? localRelease(PROGRAM_DIR) : await publishedRelease(options.release);
  const { sshMachine } = await import('./ssh-machine.ts');
  const machines = hosts.map((host) => sshMachine(host, release, options.sshConfig, note));
  const offer = options.installPackages === false ? undefined : packageOffer(options.installPackages);
  const [operations, timeoutMs] = [await import('./operations.ts'), options.timeout * 1000];
  const items = await (operation === 'upgrade'
    ? operations.upgrade(machines, timeoutMs, async (cluster) =>
        (await import('#features/network/sites/client.ts')).confirmClosings(cluster, options.yes),
      )
    : operations[operation](machines, timeoutMs, offer));
  printList(
    { items },
    [
      { title: 'HOST', value: (row) => row.host },
      { title: 'RESULT', value: (row) => row.result },
      { title: 'DETAIL', value: (row) => row.detail },
    ],
    (row) => row.host,
    options,
  );
  if (items.some(({ result }) => result === 'failed')) process.exitCode = 1;
}

export function provisionCommands(cluster: Command): void {
  for (const [operation, description] of OPERATIONS) {
    const command = cluster
      .command(operation)
      .description(description)
      .option('-f, --file <file>', 'the hosts file', 'hosts.yaml')
      .option('-F, --ssh-config <file>', 'ssh configuration to use instead of ~/.ssh/config')
      .addOption(formatOption('table, or json (one object a line)'))
      .addHelpText(
        'after',
        examples(...(operation === 'upgrade' ? UPGRADE_EXAMPLES : []), `task-org cluster ${operation} -f hosts.yaml`),
      );
    const overSsh = (options: Options): Promise<void> => provision(operation, options);
    if (operation === 'upgrade') addReleaseForm(command, overSsh);
    else command.action(overSsh);
    if (operation === 'down') command.option('-y, --yes', 'do not ask for confirmation');
    else
      command
        .option('--timeout <duration>', 'maximum wait for each machine to become ready', wholeSeconds(1), 120)
        .option(
          '--release <source>',
          "install this release's file, directory or base URL over SSH, instead of this program",
        );
    if (operation === 'up')
      command
        .option('--install-packages', 'install the system packages that hosts lack, without asking')
        .option('--no-install-packages', 'do not look for missing packages');
  }
}

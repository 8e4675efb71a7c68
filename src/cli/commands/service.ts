import { join, resolve } from 'node:path';
import type { Command } from 'commander';
import { PROGRAM_DIR } from '#adapters/host/own-release.ts';
import { expandDataDir, expandHome } from '#adapters/host/text-file.ts';
import { loadSettings } from '#agent/settings.ts';
import { type InstalledService, installedService, isRoot, supervisorPid } from '#client/local-peer.ts';
import {
  hasSystemd,
  installService,
  linkRelease,
  renderUnit,
  serviceDataDir,
  serviceStatus,
  startService,
  uninstallService,
  updateService,
} from '#features/cluster/local-install/client.ts';
import { readClusterKey } from '#features/cluster/join-codes/client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { examples, formatOption, type GlobalOptions } from '#terminal/command.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { takeJoinToken } from '../join-token.ts';

const PATH_FLAGS = ['--config', '--cluster-key-file', '--data-dir'];
/** These choose the engine, the credentials for it and for registries, and a user's configuration directory. */
const INHERITED_ENV = ['DOCKER_HOST', 'DOCKER_CONFIG', 'DOCKER_CERT_PATH', 'DOCKER_TLS_VERIFY', 'XDG_CONFIG_HOME'];

const PEER_PROGRAM = [process.execPath, join(import.meta.dirname, 'task-org-peer.js')];

const namedDataDir = (command: Command): string | undefined =>
  command.optsWithGlobals<GlobalOptions>().dataDir ?? process.env.TASKORG_DATA_DIR;

function splitToken(args: readonly string[]): ReturnType<typeof takeJoinToken> {
  try {
    return takeJoinToken(args);
  } catch (cause) {
    throw new TaskOrgError('invalid_input', (cause as Error).message, { cause });
  }
}

/** Checks the peer's options as the peer will, and makes their paths absolute. */
async function describeService(given: readonly string[], named: string | undefined): Promise<InstalledService> {
  const args = given
    .flatMap((arg) => (PATH_FLAGS.some((flag) => arg.startsWith(`${flag}=`)) ? arg.split(/=(.*)/s, 2) : arg))
    .map((arg, i, all) =>
      PATH_FLAGS.includes(all[i - 1] ?? '')
        ? resolve(all[i - 1] === '--data-dir' ? expandDataDir(arg) : expandHome(arg))
        : arg,
    );
  const { settings, warnings } = loadSettings(args, {
    TASK_ORG_SERVICE: '1',
    ...(named && { TASKORG_DATA_DIR: named }),
  });
  printWarnings(warnings);
  if (settings.clusterKeyFile !== '') await readClusterKey(settings.clusterKeyFile);
  const dataDir = resolve(settings.dataDir || serviceDataDir());
  return {
    dataDir,
    manager: (await hasSystemd()) ? 'systemd' : 'none',
    command: [...PEER_PROGRAM, '--data-dir', dataDir, ...args],
    env: {
      TASK_ORG_SERVICE: '1',
      ...Object.fromEntries(INHERITED_ENV.flatMap((name) => (process.env[name] ? [[name, process.env[name]]] : []))),
    },
  };
}

function installCommand(service: Command): void {
  const command = service
    .command('install [peer-options...]')
    .description('install and start the peer as a systemd service; options for task-org-peer follow --')
    .option('--print', 'print the unit and change nothing')
    .option('--allow-background', 'if there is no systemd, run the peer as a background process')
    .addHelpText(
      'after',
      examples('task-org service install', 'task-org service install -- --join TOKEN --label zone=attic'),
    );
  command.action(async (args: string[], options: { print?: boolean; allowBackground?: boolean }) => {
    const { argv, token } = splitToken(args);
    const wanted = await describeService(argv, namedDataDir(command));
    if (options.print) return print(renderUnit(wanted, isRoot()).trimEnd());
    if (wanted.manager === 'none' && !options.allowBackground)
      throw new TaskOrgError('refused', `systemd is not running ${isRoot() ? 'on this machine' : 'for this user'}`, {
        hint: 'add --allow-background, or have your own service manager run task-org-peer',
      });
    await installService(wanted, token);
    print(`the peer is running in ${wanted.dataDir}`);
    if (!isRoot()) note('warning: containers with volumes and the service network need root; see task-org doctor');
    if (token === undefined) note('to add a new machine to a cluster, get its pairing code with: task-org node code');
  });
}

export function serviceCommands(program: Command): void {
  const service = program.command('service').description("run this machine's peer as a service");
  const define = (name: string, description: string): Command =>
    service
      .command(name)
      .description(description)
      .addHelpText('after', examples(`task-org service ${name}`));
  installCommand(service);
  const start = define('start', 'start the installed peer unless it is running');
  start.option('--join <token>', 'also join this cluster; - reads the token from standard input');
  start.action(async ({ join }: { join?: string }) => {
    const installed = installedService();
    if (!installed)
      throw new TaskOrgError('not_found', 'no service is installed for this user', {
        hint: 'task-org service install',
      });
    await startService(installed, join === undefined ? undefined : splitToken(['--join', join]).token);
  });
  define('update', 'make the service run this program, with the options that it has').action(async () => {
    const installed = installedService();
    if (installed) await updateService(installed, PEER_PROGRAM);
    else linkRelease(PROGRAM_DIR);
  });
  define('uninstall', 'stop and back up the tasks, then remove the service; data is kept').action(async () => {
    const installed = installedService();
    if (!installed) return print('no service is installed for this user');
    if (supervisorPid(installed.dataDir) === undefined)
      note('warning: the peer is not running, so any tasks that it left behind are not stopped');
    await uninstallService(installed);
    print(`the service is removed; the data stays in ${installed.dataDir}`);
  });
  const status = define('status', 'show whether the peer is installed and running').addOption(
    formatOption('table, or json'),
  );
  status.action(async ({ format }: { format: string }) => {
    const found = await serviceStatus(expandDataDir(namedDataDir(status) ?? serviceDataDir()));
    if (!found.running) process.exitCode = 1;
    if (format === 'json') return print(JSON.stringify(found));
    print(`service   ${found.installed ? `${found.program} (manager: ${found.manager})` : 'not installed'}`);
    print(`peer      ${found.running ? 'running' : 'stopped'} in ${found.dataDir}`);
    if (found.cluster) print(`cluster   ${found.cluster.clusterId}`);
  });
}

import type { Command } from 'commander';
import { LIMITS } from '../../model/limits.ts';
import { clientAction, collect, examples, whole } from '../../terminal/command.ts';
import { type ExecFlags, execInTask } from '../../terminal/exec.ts';
import { print } from '../../terminal/output.ts';
import { buildImages } from './cli/build.ts';
import { configCommand } from './cli/config.ts';
import type { DownFlags } from './cli/down.ts';
import { lsCommand, psCommand } from './cli/listings.ts';
import { type LogFlags, showLogs } from './cli/logs.ts';
import { fetchServices, loadOptions, projectName, stackRoute } from './cli/project.ts';
import { upCommand } from './cli/up-command.ts';
import { waitForStack } from './cli/wait.ts';
import { loadProject } from './loader/load-project.ts';
import type { StackChange } from './schemas.ts';

export function composeCommands(program: Command): void {
  const compose = program
    .command('compose')
    .description('run a Compose project on the cluster')
    .option('-f, --file <file>', 'Compose file, or - for standard input (repeatable)', collect, [])
    .option('-p, --project-name <name>', 'project name; by default from the file or its directory')
    .option('--project-directory <dir>', "where relative paths start; by default the first file's directory")
    .option('--profile <name>', 'enable a profile (repeatable)', collect, [])
    .option('--env-file <file>', 'variables to use instead of .env (repeatable)', collect, []);
  for (const define of [
    upCommand,
    downCommand,
    psCommand,
    logsCommand,
    execCommand,
    stateCommands,
    lsCommand,
    configCommand,
    buildCommand,
  ])
    define(compose);
  for (const command of compose.commands)
    command.addHelpText('after', examples(`task-org compose ${command.name()} ${EXAMPLES[command.name()] ?? 'web'}`));
}

const EXAMPLES: Readonly<Record<string, string>> = {
  up: '--wait',
  down: '-v',
  ps: '-a',
  logs: '-f web',
  exec: 'db psql -U postgres',
  ls: '--format json',
  config: '--format json',
};

function downCommand(compose: Command): void {
  const command = compose
    .command('down')
    .description('stop and remove all services of the project; their data stays')
    .option('-v, --volumes', 'also delete their data and backups')
    .option('-y, --yes', 'do not ask before -v deletes the data of binds and external volumes')
    .option('--remove-orphans', 'accepted for compatibility: orphans are always removed');
  clientAction(command, async (client, flags: DownFlags) =>
    (await import('./cli/down.ts')).down(client, await loadOptions(compose), flags),
  );
}

function stateCommands(compose: Command): void {
  for (const verb of ['restart', 'stop', 'start']) {
    const command = compose.command(`${verb} [service...]`).description(`${verb} services in dependency order`);
    clientAction(command, async (client, services: string[]) => {
      const name = await projectName(compose);
      const { tasks } = await client.json<StackChange>('POST', `${stackRoute(name)}/${verb}`, { services });
      if (verb !== 'stop') await waitForStack(client, name, tasks);
      for (const task of tasks) print(task);
    });
  }
}

function logsCommand(compose: Command): void {
  const command = compose
    .command('logs [service...]')
    .description('show the output of services')
    .option('-f, --follow', 'follow the output, also across failovers')
    .option('-n, --tail <lines>', 'only the last lines of each replica, or all', (text) =>
      text === 'all' ? text : whole(0, LIMITS.logsTailLines)(text),
    )
    .option('-t, --timestamps', 'show timestamps')
    .option('--no-log-prefix', 'leave out the service name');
  clientAction(command, async (client, services: string[], flags: LogFlags) =>
    showLogs(client, await projectName(compose), services, flags),
  );
}

function execCommand(compose: Command): void {
  const command = compose
    .command('exec <service> <command...>')
    .description('run a command in a running service')
    .passThroughOptions()
    .option('-i, --interactive', 'keep standard input open', true)
    .option('-t, --tty', 'allocate a terminal, if this is one', true)
    .option('-T, --no-tty', 'do not allocate a terminal')
    .option('-e, --env <NAME[=VALUE]>', 'environment variable', collect, [])
    .option('-u, --user <user>', 'as this user')
    .option('-w, --workdir <dir>', 'in this directory')
    .option('--index <n>', 'which replica, from 1', whole(1), 1);
  clientAction(command, async (client, service: string, words: string[], flags: ExecFlags & { index: number }) => {
    const [task] = await fetchServices(client, await projectName(compose), [service]);
    if (task) await execInTask(client, task.id, words, { ...flags, envFile: [], slot: flags.index - 1 });
  });
}

function buildCommand(compose: Command): void {
  compose
    .command('build [service...]')
    .description('build images on the local engine; the next up deploys them')
    .option('--no-cache', 'do not use the build cache')
    .option('--pull', 'pull newer base images')
    .action(async (services: string[], { cache, pull = false }: { cache: boolean; pull?: boolean }) => {
      const project = loadProject({ ...(await loadOptions(compose)), services });
      const flags = [...(cache ? [] : ['--no-cache']), ...(pull ? ['--pull'] : [])];
      await buildImages(project, services.length > 0 ? services : [...project.services.keys()], flags);
    });
}

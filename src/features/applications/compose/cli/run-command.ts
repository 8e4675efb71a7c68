import { type Command, Option } from 'commander';
import { clientAction, collect } from '#terminal/command.ts';
import { flushOrWarn } from '#terminal/flush-folders.ts';
import { findProjectName } from '../loader/load-project.ts';
import { loadOptions, optionsOrStored } from './project.ts';
import type { PullFlags } from './pull.ts';
import type { RunFlags } from './run-document.ts';

export const pullOption = (): Option =>
  new Option('--pull <policy>', "when to pull images; by default each service's pull_policy").choices([
    'always',
    'missing',
    'never',
    'policy',
  ]);

export function runCommand(compose: Command): void {
  const command = compose
    .command('run <service> [command...]')
    .description("run a command once in a new container of a service, with the service's volumes")
    .passThroughOptions()
    .option('--rm', 'remove the container when it exits')
    .option('-d, --detach', 'print its name once it has started')
    .addOption(new Option('-i, --interactive', 'keep standard input open; --interactive=false does not').default(true))
    .addOption(new Option('--interactive=false').hideHelp().implies({ interactive: false }))
    .option('-t, --tty', 'allocate a terminal, if this is one', true)
    .option('-T, --no-tty', 'do not allocate a terminal')
    .addOption(new Option('--no-TTY').hideHelp().implies({ tty: false }))
    .option('-e, --env <NAME[=VALUE]>', 'environment variable (repeatable)', collect, [])
    .option('--env-from-file <file>', 'file of environment variables (repeatable)', collect, [])
    .option('-u, --user <user>', 'as this user')
    .option('-w, --workdir <dir>', 'in this directory')
    .option('-l, --label <name=value>', 'label (repeatable)', collect, [])
    .option('-v, --volume <source:target>', "host path, project's volume, or read-only file (repeatable)", collect, [])
    .option('-p, --publish <port>', 'publish a port (repeatable)', collect, [])
    .addOption(new Option('-P, --service-ports', "publish the service's ports").conflicts('publish'))
    .option('--cap-add <name>', 'add a Linux capability (repeatable)', collect, [])
    .option('--cap-drop <name>', 'drop a Linux capability (repeatable)', collect, [])
    .option('--entrypoint <command>', "replace the image's entrypoint")
    .option('--name <name>', 'name of the task')
    .option('--no-deps', 'do not start the services that it depends on')
    .option('--use-aliases', "answer to the service's names in its networks")
    .option('--build', 'build images even if they exist')
    .addOption(pullOption())
    .option('--quiet-pull', 'pull without printing progress')
    .option('-y, --yes', 'do not ask')
    .option('--remove-orphans', 'remove services that are no longer in the file, if it has dependencies to start');
  clientAction(command, async (client, service: string, words: string[], flags: RunFlags) => {
    const options = await loadOptions(compose);
    await (await import('./run.ts')).run(client, options, service, words, flags);
    await flushOrWarn(client, { stack: findProjectName(options) });
  });
}

export function pullCommand(compose: Command): void {
  const command = compose
    .command('pull [service...]')
    .description("pull the services' images from their registries; the next up deploys them")
    .option('-q, --quiet', 'print no progress')
    .option('--ignore-pull-failures', 'exit with 0 even if an image cannot be pulled')
    .option('--ignore-buildable', 'skip services that have a build')
    .option('--include-deps', 'also pull the images of their dependencies')
    .addOption(new Option('--policy <policy>', "replaces each service's pull_policy").choices(['always', 'missing']));
  clientAction(command, async (client, services: string[], flags: PullFlags) =>
    (await import('./pull.ts')).pull(client, await optionsOrStored(compose, () => client), services, flags),
  );
}

import type { Command } from 'commander';
import { collect, examples } from '#terminal/command.ts';
import { addCompatibility } from './cli/compatibility.ts';
import { projectName } from './cli/project.ts';

/** Defines the commands of features that build on this one. */
type AddOthers = (compose: Command, projectName: () => Promise<string>) => void;

/** These take less time to run than the others take to load. */
const QUICK_COMMANDS = new Map([
  ['ps', async () => (await import('./cli/listings.ts')).psCommand],
  ['logs', async () => (await import('./cli/logs.ts')).logsCommand],
  ['exec', async () => (await import('./cli/exec.ts')).execCommand],
]);

const PROJECT_FLAG = /^(-f|--file|-p|--project-name|--project-directory|--profile|--env-file)$/;

const afterProjectFlags = (args: readonly string[]): string =>
  PROJECT_FLAG.test(args[0] ?? '') ? afterProjectFlags(args.slice(2)) : (args[0] ?? '');

/** `args`: the arguments after `compose`. If they name a quick command, only that one is defined. */
export async function loadComposeCommands(
  args: readonly string[] = [],
  loadOthers?: () => Promise<AddOthers>,
): Promise<(program: Command) => void> {
  const quick = await QUICK_COMMANDS.get(afterProjectFlags(args))?.();
  if (quick) return (program) => defineCompose(program, quick);
  const { allCommands } = await import('./cli/commands.ts');
  const addOthers = await loadOthers?.();
  return (program) => defineCompose(program, allCommands, addOthers);
}

function defineCompose(program: Command, addOwn: (compose: Command) => void, addOthers?: AddOthers): void {
  const compose = program
    .command('compose')
    .description('run a Compose project on the cluster')
    .option('-f, --file <file>', 'Compose file, or - for standard input (repeatable)', collect, [])
    .option('-p, --project-name <name>', 'project name; by default from the file or its directory')
    .option('--project-directory <dir>', "where relative paths start; by default the first file's directory")
    .option('--profile <name>', 'enable a profile (repeatable)', collect, [])
    .option('--env-file <file>', 'variables to use instead of .env (repeatable)', collect, []);
  addOwn(compose);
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

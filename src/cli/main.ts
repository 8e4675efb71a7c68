import { existsSync } from 'node:fs';
import { type Command, CommanderError } from 'commander';
import { allowSlowConnections } from '#adapters/host/connect-attempts.ts';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';
import { endWithReader } from '#terminal/help.ts';
import { createProgram } from './program.ts';
import { shortHelp } from './short-help.ts';
import { defineVerbs, VERBS } from './verbs.ts';

/** The index of the first argument that is neither a global option, the value of one, nor `help`. */
function verbIndex(program: Command, args: readonly string[]): number {
  const takesValue = (flag: string | undefined): boolean =>
    program.options.some(
      (option) => option.required && flag !== undefined && [option.long, option.short].includes(flag),
    );
  return args.findIndex((arg, i) => !arg.startsWith('-') && arg !== 'help' && !takesValue(args[i - 1]));
}

/** Fails like Commander if the word has a known meaning. Otherwise Commander looks for a similar spelling. */
async function suggestCommands(program: Command, word: string): Promise<void> {
  const found = await (await import('./unknown-verb.ts')).commandsFor(word, createProgram());
  const width = Math.max(...found.map(([path]) => path.length));
  const lines = found.map(([path, description]) => `  task-org ${path.padEnd(width)}  ${description}`);
  if (found.length > 0) program.error(`error: unknown command '${word}'. You may mean:\n${lines.join('\n')}`);
}

/** Words that people try for a restore, with the command that does it. */
const RESTORES = new Map([
  ['backup restore', 'restore NAME --backup ID, or --at WHEN; for a stack add --data-only'],
  ['volume promote', 'restore TASK --backup ID'],
  ['volume restore', 'restore TASK:PATH'],
  ['offsite restore', 'restore NAME --from TARGET --at WHEN; for a path add --delete'],
]);

async function defineCommands(program: Command, args: readonly string[]): Promise<void> {
  const index = verbIndex(program, args);
  const typed = args[index];
  const words = args.slice(index, index + 2).join(' ');
  if (RESTORES.has(words)) program.error(`error: unknown command '${words}'. Use task-org ${RESTORES.get(words)}`);
  const needed = Object.values(VERBS)
    .flat()
    .filter(([name]) => name === typed || typed === '__complete');
  if (needed.length === 0) {
    if (typed !== undefined) await suggestCommands(program, typed);
    for (const [heading, verbs] of Object.entries(VERBS))
      for (const [name, summary] of verbs) program.command(name).summary(summary).helpGroup(`${heading}:`);
    program.commandsGroup('Tools:').helpCommand(true).showHelpAfterError('Hint: task-org --help');
    if (typed === undefined && process.argv.includes('--all')) program.help();
    program.outputHelp = (context) =>
      void process[typeof context === 'object' && context.error ? 'stderr' : 'stdout'].write(shortHelp());
    return;
  }
  // `help compose ps` shows the help of `compose`, with all its commands.
  const isRun = typed !== '__complete' && !args.slice(0, index).includes('help');
  await defineVerbs(program, needed, isRun ? args.slice(index + 1) : undefined);
  (await import('#terminal/command.ts')).finish(program, 'task-org');
}

function isInProject(): boolean {
  try {
    const above = process
      .cwd()
      .split('/')
      .map((_, i, names) => names.slice(0, i + 1).join('/'));
    return above.some((directory) => COMPOSE_FILE_NAMES.some((name) => existsSync(`${directory}/${name}`)));
  } catch {
    // The working directory was deleted.
    return false;
  }
}

async function resolveNamesInProject(command: Command): Promise<void> {
  // The commands of Compose and of jobs have names of their own.
  if (['compose', 'job'].includes(command.parent?.name() ?? '')) return;
  const positions = command.registeredArguments.flatMap((one, i) =>
    /^(task|from$|to$)/.test(one.name()) && command.args[i] ? i : [],
  );
  if ((positions.length > 0 || command.opts().task) && (process.env.COMPOSE_FILE || isInProject()))
    await (await import('./service-names.ts')).resolveServiceNames(command, positions);
}

const wordsOf = (command: Command): string[] => (command.parent ? [...wordsOf(command.parent), command.name()] : []);

/** Runs the command in `process.argv`, and sets the exit code. `onAction` gets its words, such as `compose` and `ps`, before it runs. */
export async function main(onAction?: (words: readonly string[]) => void): Promise<void> {
  endWithReader();
  allowSlowConnections();
  const program = createProgram().hook('preAction', (_, command) => {
    onAction?.(wordsOf(command));
    return resolveNamesInProject(command);
  });
  try {
    await defineCommands(program, process.argv.slice(2));
    await program.parseAsync(process.argv);
  } catch (error) {
    // Commander has printed its own message already.
    if (error instanceof CommanderError)
      process.exitCode = error.exitCode === 0 || error.code === 'commander.help' ? error.exitCode : 2;
    else process.exitCode = (await import('#terminal/output.ts')).printError(error);
  }
}

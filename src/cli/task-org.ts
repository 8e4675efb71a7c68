#!/usr/bin/env node
import { Command, CommanderError } from 'commander';
import { VERSION } from '../model/version.ts';
import { endWithReader, examples } from '../terminal/help.ts';
import { VERBS } from './verbs.ts';
import { escapeText } from '../model/terminal-text.ts';

endWithReader();

const program = new Command('task-org')
  .description('Runs tasks on a cluster of peers, and brings them back elsewhere when a machine dies.')
  .version(VERSION)
  .option('--host <host>', 'peer to talk to: unix:/path/api.sock or http(s)://host:port (TASKORG_HOST)')
  .option('--context <name>', 'saved connection to use (TASKORG_CONTEXT)')
  .option('--data-dir <dir>', "data directory of this machine's peer (TASKORG_DATA_DIR; default ~/.task-org)")
  .enablePositionalOptions()
  .configureOutput({ outputError: (text, write) => write(escapeText(text).replace(/^error: /, 'Error: ')) })
  .exitOverride()
  .addHelpText(
    'after',
    examples(
      'task-org run --name web -p 8080:80 nginx:1',
      'task-org ps',
      'task-org logs -f web',
      'task-org why web',
      'task-org token    # to join another machine',
    ),
  );

/** The first argument that is neither a global option, the value of one, nor `help`. */
function typedVerb(args: readonly string[]): string | undefined {
  const takesValue = (flag: string | undefined): boolean =>
    program.options.some(
      (option) => option.required && flag !== undefined && [option.long, option.short].includes(flag),
    );
  return args.find((arg, i) => !arg.startsWith('-') && arg !== 'help' && !takesValue(args[i - 1]));
}

async function defineCommands(typed: string | undefined): Promise<void> {
  const needed = Object.values(VERBS)
    .flat()
    .filter(([name]) => name === typed || typed === '__complete');
  if (needed.length === 0) {
    for (const [heading, verbs] of Object.entries(VERBS))
      for (const [name, summary] of verbs) program.command(name).summary(summary).helpGroup(`${heading}:`);
    program.commandsGroup('Tools:').helpCommand(true).showHelpAfterError('Hint: task-org --help');
    return;
  }
  for (const define of new Set(await Promise.all(needed.map(([, , load]) => load())))) define(program);
  (await import('../terminal/command.ts')).finish(program, 'task-org');
}

try {
  await defineCommands(typedVerb(process.argv.slice(2)));
  await program.parseAsync(process.argv);
} catch (error) {
  // Commander has printed its own message already.
  if (error instanceof CommanderError)
    process.exitCode = error.exitCode === 0 || error.code === 'commander.help' ? error.exitCode : 2;
  else process.exitCode = (await import('../terminal/output.ts')).printError(error);
}

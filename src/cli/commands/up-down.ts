import type { EventEmitter } from 'node:events';
import type { Command } from 'commander';
import { loadComposeCommands } from '#features/applications/compose/cli.ts';

/** `compose up` and `compose down` as top-level commands, which also take the flags of `compose` itself, such as -f and -p. */
export async function loadUpAndDownCommands(): Promise<(program: Command) => void> {
  const composeCommands = await loadComposeCommands();
  return (program) => upAndDownCommands(program, composeCommands);
}

function upAndDownCommands(program: Command, composeCommands: (program: Command) => void): void {
  const root = program.createCommand().copyInheritedSettings(program);
  composeCommands(root);
  for (const compose of root.commands)
    for (const command of compose.commands.filter((one) => ['up', 'down'].includes(one.name()))) {
      for (const option of compose.options.filter(({ long }) => !command.options.some((own) => own.long === long))) {
        const event = `option:${option.name()}`;
        // The action reads them from `compose`. Commander's types leave out that a command is an emitter.
        command.addOption(option).on(event, (value) => (compose as unknown as EventEmitter).emit(event, value));
      }
      program.addCommand(command);
    }
}

import type { Command } from 'commander';

export function chainCommands(program: Command): void {
  program.command('chain');
}

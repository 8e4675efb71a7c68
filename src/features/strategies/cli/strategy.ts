import type { Command } from 'commander';

export function strategyCommands(program: Command): void {
  program.command('strategy');
}

import type { Command } from 'commander';

export function architectureCommands(program: Command): void {
  program.command('architecture');
}

import type { Command } from 'commander';
import { bringCommands } from './cli/transfer.ts';
import { lsCommand } from './cli/ls.ts';

export function imageCommands(program: Command): void {
  const image = program.command('image').description('manage images on all machines');
  for (const add of [lsCommand, bringCommands]) add(image);
}

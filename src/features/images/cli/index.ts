import type { Command } from 'commander';
import { bringCommands } from './transfer.ts';
import { lsCommand } from './ls.ts';

export function imageCommands(program: Command): void {
  const image = program.command('image').description('manage images on all machines');
  for (const add of [lsCommand, bringCommands]) add(image);
}

import type { Command } from 'commander';
import { branchCommands } from './branches.ts';
import { cpCommand } from './cp.ts';
import { archiveCommands } from './archive.ts';
import { lsCommand } from './ls.ts';
import { rmCommand } from './rm.ts';
import { importDockerCommand } from '../../../mounts/cli.ts';

export function volumeCommands(program: Command): void {
  const volume = program.command('volume').description('manage volumes and branches');
  for (const add of [lsCommand, branchCommands, cpCommand, archiveCommands, importDockerCommand, rmCommand])
    add(volume);
}

import type { Command } from 'commander';
import { grantCommands } from './cli/grants.ts';
import { repositoryCommands } from './cli/repositories.ts';
import { stackCommands } from './cli/stacks.ts';

export function gitCommands(program: Command): void {
  const group = program.command('git').description('deploy the stacks of a git repository as it changes');
  repositoryCommands(group);
  stackCommands(group);
  grantCommands(group);
}

import type { Command } from 'commander';
import { SEE_RESTORE } from '#terminal/help.ts';
import { lsCommand } from './ls.ts';
import { nowCommand } from './now.ts';
import { policyCommand } from './policy.ts';
import { releaseCommand } from './release.ts';
import { rmCommand } from './rm.ts';

export function backupCommands(program: Command): Command {
  const backup = program.command('backup').description('manage backups').addHelpText('after', SEE_RESTORE);
  for (const add of [lsCommand, nowCommand, policyCommand, releaseCommand, rmCommand]) add(backup);
  return backup;
}

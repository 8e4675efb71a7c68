import type { Command } from 'commander';
import { SEE_RESTORE } from '#terminal/help.ts';
import { addCommand } from './cli/add.ts';
import { inspectCommand, lsCommand } from './cli/ls.ts';
import { keyCommand, rmCommand, updateCommand } from './cli/manage.ts';
import { cpCommand } from './cli/cp.ts';
import { forgetCommand, nowCommand, pruneCommand } from './cli/runs.ts';
import { snapshotsCommand } from './cli/snapshots.ts';

export function offsiteCommands(program: Command): Command {
  const offsite = program.command('offsite').description('manage off-site backups').addHelpText('after', SEE_RESTORE);
  addCommand(offsite);
  lsCommand(offsite);
  inspectCommand(offsite);
  updateCommand(offsite);
  rmCommand(offsite);
  keyCommand(offsite);
  nowCommand(offsite);
  snapshotsCommand(offsite);
  cpCommand(offsite);
  pruneCommand(offsite);
  forgetCommand(offsite);
  return offsite;
}

export { withSource } from './cli/source.ts';
export { run as runOnTarget } from './cli/runs.ts';
export { showSnapshots } from './cli/snapshots.ts';
export { chooseTarget, listTargets } from './cli/targets.ts';

export const loadSnapshotRestores = async () => ({
  restoreTasks: (await import('./restore/tasks.ts')).restoreTasks,
  restorePath: (await import('./restore/files.ts')).restorePath,
});

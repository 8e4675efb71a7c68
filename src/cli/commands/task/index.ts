import type { Command } from 'commander';
import { applyCommand } from './apply.ts';
import { changeCommands } from './change.ts';
import { checkpointCommand } from '../../../features/backup/cli/checkpoint.ts';
import { drillCommand } from '../../../features/backup/cli/drill.ts';
import { execCommand } from './exec.ts';
import { inspectCommand } from './inspect.ts';
import { logsCommand } from './logs.ts';
import { migrateCommand } from './migrate.ts';
import { psCommand } from './ps.ts';
import { publishCommand } from './publish.ts';
import { runCommand } from './run.ts';
import { statsCommand } from './stats.ts';
import { whyCommand } from './why.ts';

export function taskCommands(program: Command): void {
  for (const add of [
    runCommand,
    applyCommand,
    publishCommand,
    psCommand,
    inspectCommand,
    logsCommand,
    execCommand,
    changeCommands,
    migrateCommand,
    checkpointCommand,
    drillCommand,
    statsCommand,
    whyCommand,
  ])
    add(program);
}

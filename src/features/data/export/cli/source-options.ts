import type { Command } from 'commander';
import { addConnectionOptions, type ConnectionOptions } from '#terminal/connection-options.ts';

export interface SourceFlags extends ConnectionOptions {
  readonly key?: string;
  readonly keyFile?: string;
  readonly at?: string;
  /** `at`, if the command has read it by its own rule. */
  readonly atMs?: number;
  readonly cluster?: string;
}

/** The flags that `openSource` reads. */
export function addSourceOptions(command: Command): Command {
  command
    .option('--key-file <file>', 'file with the recovery key; -: standard input')
    .option('--key <key>', 'the recovery key itself; other users of this machine may see it')
    .option(
      '--at <time>',
      "a snapshot's id, or the last one at or before an age (2h) or a time (2026-05-31T08:00Z); without a zone, a time is local and a date alone is the end of that day (default: the newest)",
    )
    .option('--cluster <id>', 'whose snapshots to use, if the location holds those of several clusters');
  return addConnectionOptions(command);
}

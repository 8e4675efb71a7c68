import type { Command } from 'commander';
import { parseDate } from '#model/dates.ts';
import { readsBounds } from './point-in-time.ts';

// `--since` and `--until` of logs, with Docker's meanings. The client filters lines by their timestamps.

export function addWindowOptions(command: Command): Command {
  return readsBounds(command, { keepsFractions: true })
    .option(
      '--since <time>',
      'only lines from this time on: an age such as 42m, or 2026-01-31T12:00:00Z; local without a zone',
    )
    .option('--until <time>', 'only lines up to this time, written as for --since');
}

export interface TimeWindow {
  /** Epoch milliseconds. */
  readonly since?: number;
  readonly until?: number;
  readonly timestamps?: boolean;
}

/** Returns a filter for the timestamped lines of one stream. It gives undefined for a line outside the window. */
export function timeFilter({ since, until, timestamps }: TimeWindow): (line: string) => string | undefined {
  let isInside = false;
  return (line) => {
    const [timestamp = ''] = line.split(' ', 1);
    const at = parseDate(timestamp);
    // Without a time, it is the rest of a very long line.
    if (at === undefined) return isInside ? line : undefined;
    isInside = at >= (since ?? 0) && (!until || at <= until);
    if (!isInside) return undefined;
    // The engine repeats the timestamp for every 16 KiB of a line.
    return timestamps ? line : line.replaceAll(`${timestamp} `, '');
  };
}

export const hasWindow = ({ since, until }: TimeWindow): boolean => !!since || !!until;
export const hasPassed = (at: number | undefined): boolean => !!at && at < Date.now();

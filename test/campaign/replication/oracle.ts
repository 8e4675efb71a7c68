import type { Entry } from '../power-cuts/oracle.ts';

// What a replicated volume owes its clients, from their own records. Pure. ../power-cuts/oracle.ts does the comparison.

/** Everything up to the last acknowledged entry must survive. Only a write that was in flight after it may be absent. */
export const entriesOwed = (history: readonly Entry[]): number =>
  history.findLastIndex(({ acknowledgedAt }) => acknowledgedAt !== undefined) + 1;

const isAcknowledgedWrite = (entry: Entry): boolean => entry.acknowledgedAt !== undefined && !entry.isReading;

/** How many acknowledged writes a later reading contradicted. */
export function lostWrites(history: readonly Entry[]): number {
  const lastChange = new Map<string, Entry>();
  const lost = new Set<Entry>();
  for (const entry of history)
    for (const key of entry.changes.keys()) {
      const before = lastChange.get(key);
      if (entry.isReading && before !== undefined && isAcknowledgedWrite(before)) lost.add(before);
      lastChange.set(key, entry);
    }
  return lost.size;
}

/** The longest time between `fromMs` and `toMs` in which no write was acknowledged. */
export function longestStallMs(history: readonly Entry[], fromMs: number, toMs: number): number {
  let [longest, previous] = [0, fromMs];
  for (const { acknowledgedAt = Infinity, isReading } of history) {
    if (isReading || acknowledgedAt < fromMs || acknowledgedAt > toMs) continue;
    longest = Math.max(longest, acknowledgedAt - previous);
    previous = acknowledgedAt;
  }
  return Math.max(longest, toMs - previous);
}

/** EIO, EROFS, ENOSPC, ENOTCONN and EUCLEAN in the C library's words, and in those of SQLite and MariaDB. */
const IO_ERROR =
  /Input\/output error|I\/O error|Read-only file system|No space left|Transport endpoint|Structure needs cleaning|(errno|error number|Errcode):? (5|28|30)\b|database disk image is malformed/i;

export const ioErrorsIn = (output: string): string[] => output.split('\n').filter((line) => IO_ERROR.test(line));

import type { Command } from 'commander';
import { formatLocalTime, formatTime, localOffset } from '#model/dates.ts';
import { parseTime } from '#model/typed-time.ts';
import { note, printWarnings } from './output.ts';

// Reads the value of every flag that takes a time: `--at`, `--since` and `--until`.

/** What `--since` and `--until` accept, for their help. */
export const AGE_OR_DATE = 'an age, a time or a date, which is local unless it has a zone';

function noteMeaning(flag: string, text: string, atMs: number): void {
  note(
    `${flag} ${text} means ${formatTime(atMs)}${localOffset(atMs) === 0 ? '' : ` (${formatLocalTime(atMs)} here)`}.`,
  );
}

/** Reads `--at` into whole epoch ms, and says which instant it means. */
export async function readPointInTime(text: string): Promise<number> {
  const nowMs = Date.now();
  const atMs = Math.floor((await parseTime('--at', text, 'end', nowMs)).atMs);
  noteMeaning('--at', text, atMs);
  if (atMs > nowMs && atMs !== new Date(nowMs).setHours(23, 59, 59, 999))
    printWarnings([`--at ${text} is in the future, so it chooses the newest backup`]);
  return atMs;
}

/**
 * Replaces the command's `--since` and `--until` by epoch ms before its action runs, because an option's parser cannot wait. It says
 * which instant a spoken form means, and adds nothing to the output of a script.
 */
export const readsBounds = (command: Command, { keepsFractions = false } = {}): Command =>
  command.hook('preAction', async () => {
    for (const name of ['since', 'until']) {
      const text: unknown = command.getOptionValue(name);
      if (typeof text !== 'string') continue;
      const { atMs, isSpoken } = await parseTime(`--${name}`, text, 'start', Date.now());
      if (isSpoken) noteMeaning(`--${name}`, text, atMs);
      command.setOptionValue(name, keepsFractions ? atMs : Math.floor(atMs));
    }
  });

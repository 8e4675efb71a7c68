import type { Command } from 'commander';
import { type DateRule, formatTime, localOffset, parseAgeOrDate, parseDate, SEARCH_DATES } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseDurationMs } from '#model/human-units.ts';
import { note, printWarnings } from './output.ts';

// Reads the value of every flag that takes a time: `--at`, `--since` and `--until`.

export interface TimeRule extends DateRule {
  /** Reads the forms that only this flag has, before all others. NaN refuses the text. */
  readonly ownForms?: (text: string, nowMs: number) => number | undefined;
}

/** For the `--at` of `restore`. A bare 0 is more likely meant as an index than as an age. */
export const RESTORE_TIMES: TimeRule = {
  day: 'end',
  dayZone: 'local',
  ownForms: (text) => (text.trim() === '0' ? Number.NaN : undefined),
};

/** What a flag with SEARCH_DATES accepts, for its help. */
export const AGE_OR_DATE = 'an age, or a date; without a zone, a time is local and a date alone is 00:00 UTC';

const MAX_CHARACTERS = 100;
const UNIT_WORD = /(?<=\d ?)(?:(s)ec(?:ond)?|(m)in(?:ute)?|(h)(?:ou)?r|(d)ay|(w)(?:ee)?k)s?(?![a-z])/g;

/** An age such as `2 hours ago` or `1w`. A day has 24 hours, as in the ages that we print, whatever the clocks did. */
function spokenAgeMs(text: string): number | undefined {
  const short = text
    .toLowerCase()
    .replace(/ ago$/, '')
    .replace(/^an? /, '1 ')
    .replace(UNIT_WORD, '$1$2$3$4$5')
    .replace(/(\d+(?:\.\d+)?) ?w/, (_, weeks: string) => `${Number(weeks) * 7}d`)
    .replace(/,| and /g, ' ');
  return short === 'now' ? 0 : parseDurationMs(short);
}

async function spokenReadings(typed: string, nowMs: number, { day }: DateRule): Promise<number[]> {
  if (typed.length > MAX_CHARACTERS) return [];
  const text = typed.trim().replace(/\s+/g, ' ');
  const ageMs = spokenAgeMs(text);
  const readings =
    ageMs === undefined ? (await import('./spoken-time.ts')).readingsOf(text, nowMs, day) : [nowMs - ageMs];
  return readings.map((at) => Math.max(0, at));
}

const localTime = (at: number): string => formatTime(at, { offsetMinutes: localOffset(at) });

/**
 * The time in epoch ms. `isSpoken` is false for an ISO 8601 time, a short age and the flag's own forms. Throws invalid_input, also
 * if the text has two readings.
 */
export async function parseTime(
  flag: string,
  text: string,
  rule: TimeRule,
  nowMs: number,
): Promise<{ readonly atMs: number; readonly isSpoken: boolean }> {
  const { otherForms: _, ...isoOnly } = rule;
  const exact = rule.ownForms?.(text, nowMs) ?? parseAgeOrDate(text, nowMs, isoOnly);
  if (exact !== undefined && !Number.isNaN(exact)) return { atMs: exact, isSpoken: false };
  const readings = exact === undefined ? await spokenReadings(text, nowMs, rule) : [];
  const choices = readings.map((at) => localTime(at).slice(0, 10)).join(' or ');
  // What Date.parse accepted in a release keeps its meaning, except that it puts a text without a year into 2001.
  const released = parseDate(text, rule);
  const isKept = released !== undefined && (readings.length === 0 || new Date(released).getFullYear() !== 2001);
  if (isKept && readings.length > 1) printWarnings([`${flag} ${text} can mean ${choices}; the month is read first`]);
  if (!isKept && readings.length > 1)
    throw new TaskOrgError('invalid_input', `${flag} ${text} is ambiguous: it can mean ${choices}`, {
      hint: 'write the date in one of these two ways',
    });
  const atMs = isKept ? released : readings[0];
  if (atMs !== undefined) return { atMs, isSpoken: true };
  throw new TaskOrgError(
    'invalid_input',
    `${flag} ${text}: expected an age such as 10m or '2 hours ago', or a time such as 'yesterday 18:00' or 2026-05-31T08:00Z`,
  );
}

function noteMeaning(flag: string, text: string, atMs: number): void {
  note(`${flag} ${text} means ${formatTime(atMs)}${localOffset(atMs) === 0 ? '' : ` (${localTime(atMs)} here)`}.`);
}

/** What `today` and today's date mean. They differ if the rule reads a date in UTC. */
function endsOfToday(rule: TimeRule, nowMs: number): Promise<number[]> {
  const dates = [localTime(nowMs), ...(rule.dayZone === 'utc' ? [formatTime(nowMs)] : [])].map((one) =>
    one.slice(0, 10),
  );
  return Promise.all(['today', ...dates].map(async (text) => (await parseTime('--at', text, rule, nowMs)).atMs));
}

/** Reads `--at`, and says which instant it means. */
export async function readPointInTime(text: string, rule: TimeRule = RESTORE_TIMES): Promise<number> {
  const nowMs = Date.now();
  const { atMs } = await parseTime('--at', text, rule, nowMs);
  noteMeaning('--at', text, atMs);
  if (atMs > nowMs && !(await endsOfToday(rule, nowMs)).includes(atMs))
    printWarnings([`--at ${text} is in the future, so it chooses the newest backup`]);
  return atMs;
}

/** Reads `--since` or `--until`. It says which instant a spoken form means, and adds nothing to the output of a script. */
export async function readBound(flag: string, text: string, rule: TimeRule): Promise<number> {
  const { atMs, isSpoken } = await parseTime(flag, text, rule, Date.now());
  if (isSpoken) noteMeaning(flag, text, atMs);
  return atMs;
}

/** Replaces the command's `--since` and `--until` by epoch ms before its action runs, because an option's parser cannot wait. */
export const readsBounds = (command: Command, rule: TimeRule = SEARCH_DATES): Command =>
  command.hook('preAction', async () => {
    for (const name of ['since', 'until']) {
      const text: unknown = command.getOptionValue(name);
      if (typeof text === 'string') command.setOptionValue(name, await readBound(`--${name}`, text, rule));
    }
  });

import { parseDurationMs } from './human-units.ts';

// The dates that we print, and the exact ones that people type. A time without a zone is always local.
// Released commands differ in the rest, which a DateRule states.

export interface DateRule {
  /** The instant that a date without a time means. */
  readonly day: 'start' | 'end';
  /** The zone of a date without a time and a zone. */
  readonly dayZone: 'local' | 'utc';
  /** Text that matches may also have another form that Date.parse knows, such as `25 May 2026 08:00 GMT`. */
  readonly otherForms?: RegExp;
}

/** For the bounds of a search, such as `audit --since`. */
export const SEARCH_DATES: DateRule = { day: 'start', dayZone: 'utc', otherForms: /^\d{4}-\d\d-\d\d/ };

const ISO = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d)(?::(\d\d)(?::(\d\d)(\.\d+)?)?)?)? ?(Z|UTC|[+-]\d\d:?\d\d)?$/;
const LATE_DAY = /(?<![\d:.])(?:29|30|31)(?![\d:])/;

/** Date.parse takes 30 February for a day in March. */
function isPastEndOfMonth(text: string): boolean {
  const day = LATE_DAY.exec(text)?.[0];
  if (day === undefined) return false;
  // No zone moves the middle of a month into another.
  const date = new Date(text.replace(LATE_DAY, '15'));
  date.setUTCDate(Number(day));
  return date.getUTCDate() !== Number(day);
}

/** Epoch milliseconds, with a fraction, of an ISO 8601 time or its start. Undefined if it is none, or does not exist. */
export function parseDate(text: string, rule: DateRule): number | undefined {
  const [, date, hour, minute = '00', second = '00', fraction = '0', zone] = ISO.exec(text.trim().toUpperCase()) ?? [];
  if (date === undefined && !rule.otherForms?.test(text)) return undefined;
  const dayClock = rule.day === 'end' ? '23:59:59.999' : '00:00';
  const clock = hour === undefined ? dayClock : `${hour}:${minute}:${second}`;
  const offset = zone?.replace('UTC', 'Z') ?? (hour === undefined && rule.dayZone === 'utc' ? 'Z' : '');
  const ms = Date.parse(date === undefined ? text : `${date}T${clock}${offset}`);
  return Number.isNaN(ms) || isPastEndOfMonth(date ?? text) ? undefined : ms + Number(fraction) * 1000;
}

/** Whole epoch milliseconds of an age (`10m`, `2h ago`) or a date. */
export function parseAgeOrDate(text: string, nowMs: number, rule: DateRule): number | undefined {
  const ageMs = parseDurationMs(text.trim().replace(/ ago$/, ''));
  const atMs = ageMs === undefined ? parseDate(text, rule) : Math.max(0, nowMs - ageMs);
  return atMs === undefined ? undefined : Math.floor(atMs);
}

const LENGTHS = { minute: 16, second: 19, millisecond: 23 } as const;
export type TimeUnit = keyof typeof LENGTHS;

/** Minutes by which the local time is ahead of UTC at that instant. */
export const localOffset = (at: number): number => 0 - Math.round(new Date(at).getTimezoneOffset());

/**
 * `2026-05-31 08:00:00.250 UTC`, or with an offset `2026-05-31 10:00:00.250 +02:00`, which parseDate reads back in any zone.
 * The time of a backup needs its milliseconds, because a shorter one lies before it.
 */
export function formatTime(
  at: number,
  { unit = 'millisecond', offsetMinutes = 0 }: { unit?: TimeUnit; offsetMinutes?: number } = {},
): string {
  const clock = new Date(at + offsetMinutes * 60_000).toISOString().slice(0, LENGTHS[unit]).replace('T', ' ');
  const offset = new Date(Math.abs(offsetMinutes) * 60_000).toISOString().slice(11, 16);
  return `${clock} ${offsetMinutes === 0 ? 'UTC' : `${offsetMinutes < 0 ? '-' : '+'}${offset}`}`;
}

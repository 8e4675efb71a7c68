// The dates that we print, and the ISO 8601 form of those that people type. typed-time.ts reads all forms.

/** The instant of a day that a date without a time stands for. */
export type DayEdge = 'start' | 'end';

const ISO = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d)(?::(\d\d)(?::(\d\d)(\.\d+)?)?)?)? ?(Z|UTC|[+-]\d\d:?\d\d)?$/;

/** Date.parse takes 30 February for a day in March. */
const exists = (date: string): boolean => new Date(date).getUTCDate() === Number(date.slice(-2));

/**
 * Epoch milliseconds, with a fraction, of an ISO 8601 time or its start. It is local unless it names a zone. Undefined if it is
 * none, or does not exist.
 */
export function parseDate(text: string, edge: DayEdge = 'start'): number | undefined {
  const [, date, hour, minute = '00', second = '00', fraction = '0', zone = ''] =
    ISO.exec(text.trim().toUpperCase()) ?? [];
  if (date === undefined || !exists(date)) return undefined;
  const dayClock = edge === 'end' ? '23:59:59.999' : '00:00';
  const clock = hour === undefined ? dayClock : `${hour}:${minute}:${second}`;
  const ms = Date.parse(`${date}T${clock}${zone.replace('UTC', 'Z')}`);
  return Number.isNaN(ms) ? undefined : ms + Number(fraction) * 1000;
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

export const formatLocalTime = (at: number): string => formatTime(at, { offsetMinutes: localOffset(at) });

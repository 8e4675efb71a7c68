import { InvalidArgumentError } from 'commander';
import { parseDurationMs } from '../../../model/human-units.ts';

const DATE = /^(\d{4}-\d\d-\d\d)(?:T(\d\d)(?::(\d\d)(?::(\d\d)(\.\d+)?)?)?)?(Z|[+-]\d\d:\d\d)?$/;

/** Epoch milliseconds, with a fraction, of an RFC 3339 time or its start. Without a zone it is local time, as in Docker. */
export function parseDate(text: string): number | undefined {
  const [, day, hour = '00', minute = '00', second = '00', fraction = '0', zone = ''] = DATE.exec(text) ?? [];
  // Date.parse would take 30 February for a day in March.
  if (day === undefined || new Date(day).getUTCDate() !== Number(day.slice(-2))) return undefined;
  const ms = Date.parse(`${day}T${hour}:${minute}:${second}${zone}`);
  return Number.isNaN(ms) ? undefined : ms + Number(fraction) * 1000;
}

/** The value of `--since` or `--until` in epoch milliseconds: an age, a date, or Unix time in seconds. */
export function parseLogTime(text: string, nowMs: number): number {
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text) * 1000;
  const ageMs = parseDurationMs(text.replace(/^-/, ''));
  const at = ageMs === undefined ? parseDate(text) : nowMs + (text.startsWith('-') ? ageMs : -ageMs);
  if (at === undefined)
    throw new InvalidArgumentError('expected an age such as 42m, a time such as 2026-01-31T12:00:00Z, or Unix seconds');
  return at;
}

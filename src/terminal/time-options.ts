import { InvalidArgumentError } from 'commander';
import { parseDurationMs } from '../model/human-units.ts';

/** Parses an age such as `10m`, or a date, into epoch milliseconds. */
export function pastTime(text: string): number {
  const ageMs = parseDurationMs(text);
  if (ageMs !== undefined) return Math.max(0, Date.now() - ageMs);
  const at = /^\d{4}-\d\d-\d\d/.test(text) ? Date.parse(text) : Number.NaN;
  if (!(at >= 0)) throw new InvalidArgumentError('expected an age such as 10m, or a date such as 2026-01-31T12:00Z');
  return at;
}

export function lifetimeMs(text: string): number {
  const ms = parseDurationMs(text);
  if (!ms) throw new InvalidArgumentError('expected a duration such as 12h or 30d');
  return ms;
}

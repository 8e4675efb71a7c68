import { InvalidArgumentError } from 'commander';
import { formatDuration, parseDurationMs } from '#model/human-units.ts';

/** Parses a duration into whole seconds, rounded up. A bare number is seconds. */
export const wholeSeconds =
  (minimum: number, maximum = Number.MAX_SAFE_INTEGER) =>
  (text: string): number => {
    const seconds = /^\d+$/.test(text) ? Number(text) : Math.ceil((parseDurationMs(text) ?? Number.NaN) / 1000);
    if (seconds >= minimum && seconds <= maximum) return seconds;
    const range = `from ${minimum}s${maximum === Number.MAX_SAFE_INTEGER ? '' : ` to ${formatDuration(maximum * 1000)}`}`;
    throw new InvalidArgumentError(`expected a duration such as 90s or 5m, or whole seconds, ${range}`);
  };

export function lifetimeMs(text: string): number {
  const ms = parseDurationMs(text);
  if (!ms) throw new InvalidArgumentError('expected a duration such as 12h or 30d');
  return ms;
}

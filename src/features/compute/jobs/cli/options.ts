import { InvalidArgumentError } from 'commander';
import { parseDurationMs } from '#model/human-units.ts';
import type { Range } from '../model/stress.ts';

// Parsers of option values.

const DECIMAL = /^(\d{1,9}(\.\d+)?|\.\d+)$/;

/** Milliseconds. A bare number is seconds. */
export function duration(text: string): number {
  const ms = DECIMAL.test(text) ? Math.round(Number(text) * 1000) : parseDurationMs(text);
  if (ms === undefined) throw new InvalidArgumentError('expected a duration such as 100ms, 1.5s or 2h');
  return ms;
}

export function decimal(text: string): number {
  if (!DECIMAL.test(text)) throw new InvalidArgumentError('expected a number such as 2 or 0.5');
  return Number(text);
}

export const positive =
  (parse: (text: string) => number) =>
  (text: string): number => {
    if (parse(text) === 0) throw new InvalidArgumentError('expected more than 0');
    return parse(text);
  };

export const rangeOf =
  (parse: (text: string) => number) =>
  (text: string): Range => {
    const [min = 0, max = min, ...rest] = text.split('-').map((part) => parse(part));
    if (max < min || rest.length > 0) throw new InvalidArgumentError('expected one value, or MIN-MAX');
    return [min, max];
  };

import { Cron } from 'croner';
import type { Timetable } from '../model.ts';

/** The first firing after `afterMs`; null if there is none. Throws for an invalid pattern or time zone. */
export function nextFiring({ cron, timezone }: Pick<Timetable, 'cron' | 'timezone'>, afterMs: number): number | null {
  // Without a callback, croner only calculates and sets no timer.
  const pattern = new Cron(cron, { timezone });
  // In the hour that repeats when summer time ends, a local time can resolve to an instant that has passed.
  for (let from = afterMs; from <= afterMs + 3 * 3_600_000; from += 60_000) {
    const next = pattern.nextRun(new Date(from))?.getTime() ?? null;
    if (next === null || next > afterMs) return next;
  }
  return null;
}

import { afterEach, expect, it, vi } from 'vitest';
import { type DayEdge, parseDate } from '#model/dates.ts';

afterEach(() => vi.unstubAllEnvs());

it.each<[string, DayEdge, string]>([
  ['2026-05-31', 'start', '2026-05-30T15:00Z'],
  ['2026-05-31', 'end', '2026-05-31T14:59:59.999Z'],
  ['2026-05-31Z', 'end', '2026-05-31T23:59:59.999Z'],
  ['2026-05-31+02:00', 'start', '2026-05-30T22:00Z'],
  ['2026-05-31 09:30', 'start', '2026-05-31T00:30Z'],
  ['2028-02-29T09:30-0130', 'start', '2028-02-29T11:00Z'],
])('reads %s at its %s in Tokyo', (text, edge, instant) => {
  vi.stubEnv('TZ', 'Asia/Tokyo');
  expect(parseDate(text, edge)).toBe(Date.parse(instant));
});

it.each(['', 'soon', '10', '2026-02-29', '2026-04-31T08:00Z', '2026-13-01', '2026-05-31T25:00'])('refuses %j', (text) =>
  expect(parseDate(text)).toBeUndefined(),
);

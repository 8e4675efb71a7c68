import { casual, GB } from 'chrono-node/en';
import type { DateRule } from '#model/dates.ts';

// Times as people write them, such as `yesterday 18:00` or `31.12.2026`. chrono-node finds dates in prose and guesses the rest,
// so this file accepts a result only if it covers the whole text and names an instant or a day. It is loaded on demand.

type Components = ReturnType<typeof casual.parse>[number]['start'];

const VAGUE = /\b(morning|afternoon|evening|(to)?night)\b/i;
/** `day before yesterday` is a whole day, while `2 days ago` is an instant. */
const NAMED_DAY = /\b(yesterday|today|tomorrow)\b/i;
/** Each of these stands for several zones, of which chrono-node would pick one. */
const SHARED_ZONES = /\b(AMT|AST|BST|CDT|CST|ECT|GST|IST|SST)\b/i;
/** chrono-node would read 2026-13-01 as 13 January. */
const NO_SUCH_MONTH = /\d{4}[-/. ](1[3-9]|[23]\d)[-/. ]\d/;

/** The instant on a day that may lie outside its month. A day without a time is local. */
function instantOf(found: Components, year: number, day: number, edge: DateRule['day']): number {
  const month = (found.get('month') ?? 1) - 1;
  if (!found.isCertain('hour'))
    return edge === 'start' ? new Date(year, month, day).getTime() : new Date(year, month, day + 1).getTime() - 1;
  const clock = (['hour', 'minute', 'second', 'millisecond'] as const).map((part) => found.get(part) ?? 0);
  // An implied offset is today's, which may not be that of the day.
  if (!found.isCertain('timezoneOffset')) return new Date(year, month, day, ...clock).getTime();
  return Date.UTC(year, month, day, ...clock) - (found.get('timezoneOffset') ?? 0) * 60_000;
}

/** The years and days that the text may mean, latest first. */
function candidatesOf(found: Components): (readonly [year: number, day: number])[] {
  const [year, day] = [found.get('year') ?? 0, found.get('day') ?? 0];
  // 29 February does not exist in every year.
  const hasDay = (one: number): boolean => new Date(one, (found.get('month') ?? 1) - 1, day).getDate() === day;
  if (found.isCertain('day')) return [year, year - 1, year - 4].filter(hasDay).map((one) => [one, day]);
  // In another zone it may be tomorrow already, or still yesterday.
  return (found.isCertain('weekday') ? [0, -7] : [1, 0, -1, -2]).map((days) => [year, day + days]);
}

function resolve(text: string, found: Components, nowMs: number, edge: DateRule['day']): number | undefined {
  const hasHour = found.isCertain('hour');
  if (!hasHour && VAGUE.test(text)) return undefined;
  if (!hasHour && found.tags().has('result/relativeDate') && !NAMED_DAY.test(text)) return found.date().getTime();
  const hasDay = found.isCertain('day') || found.isCertain('weekday');
  if (!hasDay && (!hasHour || found.isCertain('month'))) return undefined;
  const isComplete = found.isCertain('year') || /\bnext\b/i.test(text);
  const [year, day] = isComplete
    ? [found.get('year') ?? 0, found.get('day') ?? 0]
    : (candidatesOf(found).find((one) => instantOf(found, ...one, 'start') <= nowMs) ?? []);
  if (year === undefined || day === undefined) return undefined;
  const weekday = new Date(year, (found.get('month') ?? 1) - 1, day).getDay();
  if (found.isCertain('weekday') && found.get('weekday') !== weekday) return undefined;
  return instantOf(found, year, day, edge);
}

/**
 * The instants that the text can mean: none, one, or two if the day and the month can be swapped. Without a day or a year, it
 * means the most recent one.
 */
export function readingsOf(text: string, nowMs: number, edge: DateRule['day']): number[] {
  if (SHARED_ZONES.test(text) || NO_SUCH_MONTH.test(text)) return [];
  const readings = [casual, GB].flatMap((parser) => {
    const [found] = parser.parse(text, new Date(nowMs));
    return found?.text === text && !found.end ? (resolve(text, found.start, nowMs, edge) ?? []) : [];
  });
  return [...new Set(readings)];
}

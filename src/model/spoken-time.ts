import { casual, GB } from 'chrono-node/en';
import type { DayEdge } from './dates.ts';

// Times as people write them, such as `yesterday 18:00` or `31.12.2026`. chrono-node finds dates in prose and guesses the rest,
// so this file accepts a result only if it covers the whole text and names an instant or a day. It is loaded on demand.

type Components = ReturnType<typeof casual.parse>[number]['start'];

const PART_OF_DAY = /\b(morning|afternoon|evening|(to)?night)\b/i;
/** The days that may stand beside a part of the day, with the words that name it. */
const DAY_WITH_PART = /\b(?:last night|tonight|(?:this|yesterday) (?:morning|afternoon|evening)|yesterday night)\b/i;
const CLOCK = /^(?:at )?(\d\d?)(?::(\d\d))? ?(am|pm)?$/i;
/** The default of `git log`: `Mon Jan 4 17:58:10 2027 +0100`. */
const YEAR_BEFORE_OFFSET = /^([a-z]{3} [a-z]{3} \d\d?) (\d\d:\d\d:\d\d) (\d{4})( [+-]\d{4})?$/i;
/** `day before yesterday` is a whole day, while `2 days ago` is an instant. */
const NAMED_DAY = /\b(yesterday|today|tomorrow)\b/i;
/** Each of these stands for several zones, of which chrono-node would pick one. */
const SHARED_ZONES = /\b(AMT|AST|BST|CDT|CST|ECT|GST|IST|SST)\b/i;
/** chrono-node would read 2026-13-01 as 13 January. */
const NO_SUCH_MONTH = /\d{4}[-/. ](1[3-9]|[23]\d)[-/. ]\d/;

/** The instant on a day that may lie outside its month. A day without a time is local. */
function instantOf(found: Components, year: number, day: number, edge: DayEdge): number {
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

function resolve(text: string, found: Components, nowMs: number, edge: DayEdge): number | undefined {
  const hasHour = found.isCertain('hour');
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

/** From 0 to 23. Undefined if the part of the day has no such hour, or has it twice. */
function hourWithin(part: string, typed: number, meridiem: string | undefined): number | undefined {
  const isExplicit = meridiem !== undefined || typed > 12 || typed === 0;
  if (meridiem !== undefined && typed > 12) return undefined;
  const stated = meridiem === undefined ? typed : (typed % 12) + (meridiem === 'pm' ? 12 : 0);
  const hours = isExplicit ? [stated] : [typed % 12, (typed % 12) + 12];
  const fitting = hours.filter((hour) => {
    if (part === 'morning') return hour < 12;
    return part.endsWith('night') ? hour <= 6 || (hour >= 18 && hour < 24) : hour >= 12 && hour < 24;
  });
  return fitting.length === 1 ? fitting[0] : undefined;
}

/**
 * Turns `last night at 11` into `yesterday 23:00`, because chrono-node takes the hour for the morning, and keeps the small hours on
 * the day on which the night began. Undefined for any other use of a part of the day.
 */
function withoutPartOfDay(text: string): string | undefined {
  const phrase = DAY_WITH_PART.exec(text)?.[0].toLowerCase();
  const clock = CLOCK.exec(text.replace(DAY_WITH_PART, '').trim().replace('midnight', '0'));
  if (phrase === undefined || clock === null) return undefined;
  const [, typed, minute = '00', meridiem] = clock;
  const part = phrase.split(' ').at(-1) ?? '';
  const hour = hourWithin(part, Number(typed), meridiem?.toLowerCase());
  if (hour === undefined) return undefined;
  const time = `${String(hour).padStart(2, '0')}:${minute}`;
  // Tonight's small hours may be this morning's or tomorrow's. Last night's are the most recent ones.
  if (part.endsWith('night') && hour < 12) return phrase === 'tonight' ? undefined : time;
  return `${/^(last|yesterday)/.test(phrase) ? 'yesterday' : 'today'} ${time}`;
}

/**
 * The instants that the text can mean: none, one, or two if the day and the month can be swapped. Without a day or a year, it
 * means the most recent one.
 */
export function readingsOf(typed: string, nowMs: number, edge: DayEdge): number[] {
  const text = PART_OF_DAY.test(typed) ? withoutPartOfDay(typed) : typed.replace(YEAR_BEFORE_OFFSET, '$1 $3 $2$4');
  if (text === undefined || SHARED_ZONES.test(text) || NO_SUCH_MONTH.test(text)) return [];
  const readings = [casual, GB].flatMap((parser) => {
    const [found] = parser.parse(text, new Date(nowMs));
    return found?.text === text && !found.end ? (resolve(text, found.start, nowMs, edge) ?? []) : [];
  });
  return [...new Set(readings)];
}

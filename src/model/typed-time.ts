import { type DayEdge, formatLocalTime, parseDate } from './dates.ts';
import { TaskOrgError } from './errors.ts';
import { parseDurationMs } from './human-units.ts';

// The one reader of times that people type, for flags, the API and the page. docs/input.md lists the forms.

/** Unix seconds, as in Docker. A shorter number is more likely an age without its unit. */
const UNIX_TIME = /^\d{9,10}(\.\d+)?$/;
const MAX_CHARACTERS = 100;
const UNIT_WORD = /(?<=\d ?)(?:(s)ec(?:ond)?|(m)in(?:ute)?|(h)(?:ou)?r|(d)ay|(w)(?:ee)?k)s?(?![a-z])/g;

/** An age such as `2 hours ago` or `1w`. A day has 24 hours, as in the ages that we print, whatever the clocks did. */
function spokenAgeMs(text: string): number | undefined {
  const short = text
    .toLowerCase()
    .replace(/ ago$/, '')
    .replace(/^an? /, '1 ')
    .replace(UNIT_WORD, '$1$2$3$4$5')
    .replace(/(\d+(?:\.\d+)?) ?w/, (_, weeks: string) => `${Number(weeks) * 7}d`)
    .replace(/,| and /g, ' ');
  return short === 'now' ? 0 : parseDurationMs(short);
}

/** An ISO 8601 time, a Unix time or a short age. */
function exactTime(text: string, edge: DayEdge, nowMs: number): number | undefined {
  if (UNIX_TIME.test(text)) return Number(text) * 1000;
  const isAhead = text.startsWith('-');
  const ageMs = parseDurationMs(isAhead ? text.slice(1) : text.replace(/ ago$/, ''));
  if (ageMs === undefined) return parseDate(text, edge);
  return isAhead ? nowMs + ageMs : nowMs - ageMs;
}

async function spokenReadings(text: string, edge: DayEdge, nowMs: number): Promise<number[]> {
  const ageMs = spokenAgeMs(text);
  return ageMs === undefined ? (await import('./spoken-time.ts')).readingsOf(text, nowMs, edge) : [nowMs - ageMs];
}

export interface TypedTime {
  /** Epoch milliseconds, never negative. The timestamp of a log line has a fraction. */
  readonly atMs: number;
  /** False for an ISO 8601 time, a Unix time and a short age. */
  readonly isSpoken: boolean;
}

/** `name` is the flag or field, for errors. Throws invalid_input, also if the text has two readings. */
export async function parseTime(name: string, typed: string, edge: DayEdge, nowMs: number): Promise<TypedTime> {
  const text = typed.trim().replace(/\s+/g, ' ');
  const unreadable = new TaskOrgError(
    'invalid_input',
    `${name} ${typed}: expected an age such as 10m or '2 hours ago', or a time such as 'yesterday 18:00' or 2026-05-31T08:00Z`,
  );
  // As a bound, 0 is the Unix time. For choosing a backup, it is more likely meant as an index.
  if (text === '0' && edge === 'start') return { atMs: 0, isSpoken: false };
  if (text === '0' || text.length > MAX_CHARACTERS) throw unreadable;
  const exact = exactTime(text, edge, nowMs);
  if (exact !== undefined) return { atMs: Math.max(0, exact), isSpoken: false };
  const readings = (await spokenReadings(text, edge, nowMs)).map((at) => Math.max(0, Math.floor(at)));
  if (readings[0] === undefined) throw unreadable;
  if (readings.length === 1) return { atMs: readings[0], isSpoken: true };
  const choices = readings.map((at) => formatLocalTime(at).slice(0, 10)).join(' or ');
  throw new TaskOrgError('invalid_input', `${name} ${typed} is ambiguous: it can mean ${choices}`, {
    hint: 'write the date in one of these two ways',
  });
}

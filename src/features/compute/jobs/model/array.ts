import { type Static, Type } from 'typebox';
import { Closed, Whole } from '#model/record-schemas.ts';

// Arrays in the forms of Slurm's `sbatch --array`. Departure: a lone number is a count, not an index.

export const MAX_ARRAY_JOBS = 10_000;
const MAX_RANGES = 1000;

const Index = Whole(0, 999_999);
const Range = Closed({ first: Index, count: Whole(1, MAX_ARRAY_JOBS), step: Whole(1, 999_999) });
type Range = Static<typeof Range>;

export const JobArray = Closed({
  first: Index,
  count: Whole(1, MAX_ARRAY_JOBS),
  /** Only if the indices have gaps. They may overlap. */
  ranges: Type.Optional(Type.Array(Range, { minItems: 1, maxItems: MAX_RANGES })),
  maxRunning: Type.Optional(Whole(1, MAX_ARRAY_JOBS)),
});
type JobArray = Static<typeof JobArray>;

const RANGE = /^(\d{1,6})(?:-(\d{1,6})(?::(\d{1,6}))?)?$/;
const FORMS =
  'a count such as 100, or indices such as 1-100, 1,3,5 or 0-10:2, optionally followed by a limit such as %4';

function expand(ranges: readonly Range[]): number[] {
  const indices = ranges.flatMap(({ first, count, step }) => Array.from({ length: count }, (_, i) => first + i * step));
  return [...new Set(indices)].sort((a, b) => a - b);
}

/** In ascending order, each once. */
export const arrayIndices = ({ first, count, ranges }: JobArray): number[] =>
  ranges ? expand(ranges) : Array.from({ length: count }, (_, i) => first + i);

/** The array that `text` describes, of at most `most` jobs, or what is wrong with it. */
export function parseArray(text: string, most: number): JobArray | string {
  const [list = '', limit, ...more] = text.split('%').map((part) => part.trim());
  if (more.length > 0 || (limit !== undefined && !/^\d{1,6}$/.test(limit))) return `expected ${FORMS}; found '${text}'`;
  const maxRunning = limit === undefined ? undefined : Number(limit);
  if (maxRunning === 0) return 'expected a limit of at least 1 after %';
  if (/\d,0\d\d\b/.test(list)) return `expected numbers without thousands separators; found '${text}'`;
  const wrongSize = `expected 1 to ${most} jobs, in ascending order`;
  const ranges: Range[] = [];
  for (const item of list.split(',').map((part) => part.trim())) {
    const [, from, to = from, step = '1'] = RANGE.exec(item) ?? [];
    if (from === undefined) return `expected ${FORMS}; found '${text}'`;
    if (Number(step) === 0) return `expected a step of at least 1 in '${item}'`;
    const [first, last] = from === list ? [0, Number(from) - 1] : [Number(from), Number(to)];
    if (last < first) return wrongSize;
    if (ranges.push({ first, count: Math.floor((last - first) / Number(step)) + 1, step: Number(step) }) > MAX_RANGES)
      return `expected at most ${MAX_RANGES} indices or ranges in the list`;
  }
  if (ranges.reduce((sum, range) => sum + range.count, 0) > most) return wrongSize;
  const indices = expand(ranges);
  const [first = 0] = indices;
  const count = indices.length;
  return {
    first,
    count,
    ...(indices.at(-1) !== first + count - 1 && { ranges }),
    ...(maxRunning !== undefined && maxRunning < count && { maxRunning }),
  };
}

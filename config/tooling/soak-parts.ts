// Divides test files into parts of about equal duration. The result depends only on the checkout, so parts can run on different machines.

export interface TimedFile {
  readonly file: string;
  readonly seconds: number;
  /** Vitest runs one group after another. */
  readonly group: number;
  /** How many files of its group run at a time on two cores. */
  readonly workers: number;
}

/** Seconds by test file. */
export type Durations = Readonly<Record<string, number>>;

export function parsePart(text: string): { readonly index: number; readonly count: number } {
  const [, number = 0, count = 0] = /^(\d{1,3})\/(\d{1,3})$/.exec(text)?.map(Number) ?? [];
  if (number < 1 || number > count) throw new Error(`--part takes K/N with K from 1 to N, such as 2/10, not '${text}'`);
  return { index: number - 1, count };
}

/** For a file without a saved duration: the start of a lab or a cluster, and some time for each test. */
export function estimateSeconds(file: string, text: string): number {
  const tests = text.match(/^\s*(it|test)[.(]/gm)?.length ?? 0;
  if (!/^test\/(e2e|soak|integration)\//.test(file)) return 2;
  return /'lab'|NEEDS/.test(text) ? 60 + 25 * tests : 15 + 8 * tests;
}

/** In the worst order, a group's longest file starts when all others have been shared out (Graham 1966). */
export function secondsOf(files: readonly TimedFile[]): number {
  let total = 0;
  for (const group of Map.groupBy(files, (one) => one.group).values()) {
    const longest = Math.max(...group.map(({ seconds }) => seconds));
    const sum = group.reduce((all, { seconds }) => all + seconds, 0);
    total += longest + (sum - longest) / (group[0]?.workers ?? 1);
  }
  return total;
}

/** Gives each file, the longest first, to the part that then ends soonest. */
export function divide(files: readonly TimedFile[], count: number): TimedFile[][] {
  const parts = Array.from({ length: count }, (): TimedFile[] => []);
  for (const file of files.toSorted((a, b) => b.seconds - a.seconds || (a.file < b.file ? -1 : 1))) {
    const ends = parts.map((part) => secondsOf([...part, file]));
    parts[ends.indexOf(Math.min(...ends))]?.push(file);
  }
  return parts;
}

export interface Measurement {
  readonly seconds: number;
  /** Some tests were skipped, so the whole file may take longer. */
  readonly isPartial: boolean;
}

/** Drops files that are gone, and those quick enough for the estimate, which keeps the table short. */
export function mergeDurations(
  saved: Durations,
  measured: Readonly<Record<string, Measurement>>,
  estimates: Durations,
): Durations {
  const entries = Object.entries(estimates).flatMap(([file, estimate]) => {
    const { seconds = saved[file], isPartial = false } = measured[file] ?? {};
    if (seconds === undefined || (isPartial && seconds < (saved[file] ?? estimate)))
      return saved[file] === undefined ? [] : [[file, saved[file]] as const];
    return Math.max(seconds, estimate) < 10 ? [] : [[file, Math.ceil(seconds)] as const];
  });
  return Object.fromEntries(entries.sort(([a], [b]) => (a < b ? -1 : 1)));
}

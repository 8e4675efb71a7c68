// For soak.sh: prints the test files that --changed and --part choose, one a line, and explains the choice on standard error.
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { changedFiles, filesOfCommits, selectTests, upstreamOf } from './soak-changes.ts';
import {
  type Durations,
  divide,
  estimateSeconds,
  mergeDurations,
  parsePart,
  secondsOf,
  type TimedFile,
} from './soak-parts.ts';
import { readMeasured } from './soak-reporter.ts';

const USAGE = 'Usage: npm run soak -- [--changed [BASE]] [--part K/N] [--list] | --save-durations | NAME...';
const DURATIONS_FILE = 'config/tooling/soak-durations.json';

const read = (file: string): string | undefined => (existsSync(file) ? readFileSync(file, 'utf8') : undefined);
const say = (text: string): void => void process.stderr.write(`${text}\n`);
const estimateOf = (file: string): number => estimateSeconds(file, read(file) ?? '');

/** Every test file of the soak, from Vitest's configuration. */
async function allFiles(saved: Durations): Promise<TimedFile[]> {
  process.env.TASKORG_TEST_SOAK = '1';
  const { PROJECTS } = await import('./vitest.config.ts');
  return PROJECTS.flatMap(({ test: { name, include = [], maxWorkers, sequence } = {} }) => {
    const group = sequence?.groupOrder ?? 0;
    // The number of the other groups depends on the machine, and the division into parts must not.
    const workers = name === 'soak' || maxWorkers === 1 ? Number(maxWorkers) : 2;
    return include.map((file) => ({ file, seconds: saved[file] ?? estimateOf(file), group, workers }));
  });
}

function reasonsSince(base: string | undefined, tests: readonly string[]): ReadonlyMap<string, string> {
  if (base === undefined)
    say('This branch has no upstream, so only the working tree counts. Use --changed BASE for commits.');
  const changed = changedFiles('.', base ?? 'HEAD');
  const { reasons, unmatched } = selectTests(changed, { tests, read, commits: filesOfCommits('.') });
  say(`Changed files since ${base ?? 'HEAD'}: ${changed.length}`);
  for (const file of unmatched) say(`No test was found for ${file}. Name its tests, or run the whole soak.`);
  return reasons;
}

async function main(): Promise<void> {
  const flag = { type: 'boolean', default: false } as const;
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: { changed: flag, part: { type: 'string' }, list: flag, 'save-durations': flag },
  });
  if (positionals.length > (values.changed ? 1 : 0)) throw new Error(`unexpected argument '${positionals.at(-1)}'`);
  const part = values.part === undefined ? undefined : parsePart(values.part);
  const saved: Durations = JSON.parse(readFileSync(DURATIONS_FILE, 'utf8'));
  const all = await allFiles(saved);
  const tests = all.map(({ file }) => file);

  if (values['save-durations']) {
    const estimates = Object.fromEntries(tests.map((file) => [file, estimateOf(file)]));
    writeFileSync(DURATIONS_FILE, `${JSON.stringify(mergeDurations(saved, readMeasured(), estimates), null, 2)}\n`);
    return say(`Wrote ${DURATIONS_FILE}.`);
  }

  const reasons = values.changed ? reasonsSince(positionals[0] ?? upstreamOf('.'), tests) : undefined;
  const concerned = all.filter(({ file }) => reasons?.has(file) ?? true);
  const chosen = part ? (divide(concerned, part.count)[part.index] ?? []) : concerned;
  const files = chosen.map(({ file }) => file).sort();
  if (reasons || values.list) for (const file of files) say(`  ${file} ${reasons?.get(file) ?? ''}`.trimEnd());
  const minutes = Math.ceil(secondsOf(chosen) / 60);
  say(`Chose ${files.length} of ${all.length} test files, for about ${minutes} min on two cores.`);
  if (!values.list) process.stdout.write(files.map((file) => `${file}\n`).join(''));
}

await main().catch((error: Error) => {
  say(`${error.message.trim()}\n${USAGE}`);
  process.exitCode = 2;
});

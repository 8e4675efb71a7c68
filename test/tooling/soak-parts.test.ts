import { describe, expect, it } from 'vitest';
import { divide, estimateSeconds, mergeDurations, parsePart, secondsOf } from '../../config/tooling/soak-parts.ts';
import { summarize } from '../../config/tooling/soak-reporter.ts';

const paired = (file: string, seconds: number) => ({ file, seconds, group: 0, workers: 2 });
const alone = (file: string, seconds: number) => ({ file, seconds, group: 1, workers: 1 });

describe('parts', () => {
  const files = Array.from({ length: 60 }, (_, n) => (n % 7 === 0 ? alone : paired)(`${n}`, 10 + ((n * 37) % 20) * 9));

  it.each([1, 4, 70])('have every file once, when there are %i', (count) => {
    const parts = divide(files, count);
    expect(parts).toHaveLength(count);
    expect(parts.flat().toSorted((a, b) => Number(a.file) - Number(b.file))).toEqual(files);
  });

  it('do not depend on the order of the files', () => {
    expect(divide(files.toReversed(), 4)).toEqual(divide(files, 4));
  });

  it('end at about the same time', () => {
    const ends = divide(files, 4).map((part) => secondsOf(part));
    expect(Math.max(...ends) - Math.min(...ends)).toBeLessThan(20);
  });

  it('take as long as their groups together, each in its worst order', () => {
    expect(secondsOf([paired('a', 100), paired('b', 20), paired('c', 20), alone('d', 5), alone('e', 7)])).toBe(132);
  });

  it('are numbered from 1', () => {
    expect(['1/1', '10/10'].map(parsePart)).toEqual([
      { index: 0, count: 1 },
      { index: 9, count: 10 },
    ]);
    for (const text of ['0/4', '5/4', '1/0', '2', '1/4x', '']) expect(() => parsePart(text)).toThrow('K/N');
  });
});

describe('durations', () => {
  it('are estimated from the kind of file and its number of tests', () => {
    const tests = "it('a', run);\n  it.each(all)('b', run);";
    expect(estimateSeconds('test/model/a.test.ts', tests)).toBe(2);
    expect(estimateSeconds('test/e2e/a.test.ts', tests)).toBe(31);
    expect(estimateSeconds('test/soak/a.test.ts', `lacks('lab');\n${tests}`)).toBe(110);
  });

  it('are replaced by a whole run, only raised by a partial one, and dropped for quick or deleted files', () => {
    const saved = { faster: 90, partial: 90, slower: 90, unrun: 90, deleted: 90 };
    const measured = {
      faster: { seconds: 29.5, isPartial: false },
      partial: { seconds: 30, isPartial: true },
      slower: { seconds: 120, isPartial: true },
      quick: { seconds: 1, isPartial: false },
      unsaved: { seconds: 30, isPartial: true },
    };
    const estimates = { faster: 60, partial: 60, slower: 60, unrun: 60, quick: 2, unsaved: 60, unknown: 60 };
    expect(mergeDurations(saved, measured, estimates)).toEqual({ faster: 30, partial: 90, slower: 120, unrun: 90 });
  });
});

it('the summary names each file under its outcome', () => {
  const result = (file: string, passed: number, failed: number, skipped: number, hasFailed = failed > 0) => ({
    file,
    hasFailed,
    tests: { passed, failed, skipped },
    missing: ['criu'],
  });
  const results = [result('e', 0, 0, 0, true), result('d', 1, 2, 0), result('c', 0, 0, 3), result('b', 1, 0, 1)];
  expect(summarize([...results, result('a', 2, 0, 0)])).toBe(`Passed files: 2
  a (2 passed)
  b (1 passed, 1 skipped; lacks criu)
Skipped files: 1
  c (3 skipped; lacks criu)
Failed files: 2
  d (1 passed, 2 failed)
  e (no tests)
`);
});

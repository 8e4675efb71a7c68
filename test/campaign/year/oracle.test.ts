import { expect, it } from 'vitest';
import { findGrowth, findLoss, type Usage } from './oracle.ts';
import { FAULTS, isIncident, KINDS, scheduleYear } from './schedule.ts';

const writes = (...counts: number[]) => counts.map((count, at) => ({ count, at }));

it('finds a count that does not rise, unless one restore explains it', () => {
  const rewind = { fromMs: 2, toMs: 9, leastCount: 2 };
  expect(findLoss(writes(1, 2, 4), [])).toBeUndefined();
  expect(findLoss(writes(1, 2, 2), [])).toContain('from 2 to 2');
  expect(findLoss(writes(1, 5, 3, 4), [rewind])).toBeUndefined();
  expect(findLoss(writes(1, 5, 2), [rewind])).toContain('from 5 to 2');
  expect(findLoss(writes(5, 3), [rewind])).toContain('from 5 to 3');
  expect(findLoss(writes(1, 5, 3, 4, 3), [rewind])).toContain('from 4 to 3');
});

it('finds steady growth, and lets peaks pass', () => {
  const samples = (of: (step: number) => number) =>
    Array.from(
      { length: 50 },
      (_, i) => ({ processes: 1, memoryMiB: 1, diskMiB: 1, rules: 1, descriptors: of(i) }) as Usage,
    );
  expect(findGrowth(samples((i) => (i % 7 === 0 ? 900 : 500)))).toBeUndefined();
  expect(findGrowth(samples((i) => 500 + 10 * i))).toContain('descriptors grew');
});

it('a seed fixes the steps, which have every kind before any is repeated', () => {
  const choices = { seed: 'a', steps: KINDS.length, machines: 2, kinds: KINDS, faults: FAULTS, isAlwaysFaulty: true };
  const steps = scheduleYear(choices);
  expect(scheduleYear(choices)).toEqual(steps);
  expect(steps.map(({ kind }) => kind).sort()).toEqual(KINDS.toSorted());
  expect(steps.filter(({ kind, fault }) => isIncident(kind) === (fault !== undefined))).toEqual([]);
  expect(new Set(steps.flatMap(({ fault }) => fault?.kind ?? [])).size).toBe(FAULTS.length);
});

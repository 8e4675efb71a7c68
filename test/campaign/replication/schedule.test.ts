import { expect, it } from 'vitest';
import { countsOf, KINDS, type ScheduleOptions, scheduleOf, TASKS } from './schedule.ts';

const FULL: ScheduleOptions = { seed: 'a', cuts: 100, partitions: 20, kills: 6, kinds: KINDS, tasks: TASKS };
const kindsOf = (options: Partial<ScheduleOptions>) => scheduleOf({ ...FULL, ...options }).map(({ kind }) => kind);

it('has exactly as many cuts, partitions and kills as asked for', () => {
  for (let cuts = 0; cuts <= 100; cuts++)
    expect(countsOf(scheduleOf({ ...FULL, cuts }))).toEqual({ cuts, partitions: 20, kills: 6 });
});

it('depends on the seed alone', () => {
  expect(scheduleOf(FULL)).toEqual(scheduleOf(FULL));
  expect(scheduleOf(FULL)).not.toEqual(scheduleOf({ ...FULL, seed: 'b' }));
});

it('has every kind once before any comes again', () => {
  const once = countsOf(KINDS.map((kind) => ({ kind })));
  for (const seed of ['a', 'b', 'c']) expect(kindsOf({ ...once, seed }).sort()).toEqual(KINDS.toSorted());
});

it('keeps to the chosen kinds and tasks', () => {
  const rounds = scheduleOf({ ...FULL, kinds: ['primary', 'cut-link'], tasks: ['redis'] });
  expect(countsOf(rounds)).toEqual({ cuts: 100, partitions: 20, kills: 0 });
  expect(new Set(rounds.map(({ kind, task }) => `${kind} ${task}`))).toEqual(
    new Set(['primary redis', 'cut-link redis']),
  );
});

it('rounds an odd count up when every chosen kind has two cuts', () => {
  expect(kindsOf({ kinds: ['in-turn'], cuts: 3 })).toEqual(['in-turn', 'in-turn']);
});

import { expect, it } from 'vitest';
import { cutsOf, scheduleOf } from './schedule.ts';

it('has exactly as many power cuts as asked for', () => {
  for (let cuts = 1; cuts <= 60; cuts++)
    expect(scheduleOf('a', cuts).reduce((sum, round) => sum + cutsOf(round), 0)).toBe(cuts);
});

it('depends on the seed alone', () => {
  expect(scheduleOf('a', 40)).toEqual(scheduleOf('a', 40));
  expect(scheduleOf('a', 40)).not.toEqual(scheduleOf('b', 40));
});

it('has every scope at every moment within 40 cuts, and keeps only single hosts off', () => {
  const rounds = scheduleOf('a', 40);
  expect(new Set(rounds.map(({ scope, moment }) => `${scope} ${moment}`)).size).toBe(14);
  expect(new Set(rounds.filter(({ staysOff }) => staysOff).map(({ scope }) => scope))).toEqual(new Set(['single']));
});

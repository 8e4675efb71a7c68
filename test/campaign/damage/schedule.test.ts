import { expect, test } from 'vitest';
import { DAMAGES, type Dimension, FAULTS, scheduleOf } from './schedule.ts';

const FILES = ['image', 'a', 'b', 'c', 'd', 'e', 'f'];

test.each(['a', 'b', 'c'])('100 rounds of seed %s cover the combinations', (seed) => {
  const rounds = scheduleOf(seed, 100, FILES);
  const distinct = (names: Dimension[], among = rounds) =>
    new Set(among.map((round) => names.map((name) => round[name]).join())).size;
  const onImage = rounds.filter(({ file }) => file === 'image');
  expect(distinct(['damage', 'file'])).toBe(DAMAGES.length * FILES.length + 2);
  expect(distinct(['damage', 'fault'])).toBe(DAMAGES.length * FAULTS.length);
  expect(distinct(['file', 'copy'])).toBe(2 * (FILES.length + 1));
  expect(distinct(['copy', 'power', 'fault'])).toBe(22);
  expect(distinct(['copy', 'fault'], onImage)).toBe(2 * FAULTS.length);
});

test('a shorter schedule begins like a longer one, whatever the order of the files', () => {
  expect(scheduleOf('a', 10, FILES.toReversed())).toEqual(scheduleOf('a', 100, FILES).slice(0, 10));
});

test('a filter keeps the number of rounds, and one that leaves none is refused', () => {
  const rounds = scheduleOf('a', 9, FILES, { region: ['journal'], fault: ['move'] });
  expect(rounds).toMatchObject(Array(9).fill({ file: 'image', region: 'journal', fault: 'move' }));
  expect(() => scheduleOf('a', 9, FILES, { file: ['z'] })).toThrow('the files are image, a');
});

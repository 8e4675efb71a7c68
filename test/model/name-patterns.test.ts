import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { matching } from '#model/name-patterns.ts';

const NAMES = [
  'IMG_1.HEIC',
  '.hidden.heic',
  'IMG_12.heic.xmp',
  'Café [1].jpg',
  'Cafe\u0301s',
  'Łódź Straße',
  'why?.txt',
  '각',
];

it.each([
  ['*.heic', ['IMG_1.HEIC', '.hidden.heic']],
  ['img_?.*', ['IMG_1.HEIC']],
  ['cafe', ['Café [1].jpg', 'Cafe\u0301s']],
  ['CAFÈ?', ['Cafe\u0301s']],
  ['*[1].jpg', ['Café [1].jpg']],
  ['lodz strasse', ['Łódź Straße']],
  ['y?', ['why?.txt']],
  ['가', []],
])('matches %s', (pattern, found) => expect(NAMES.filter(matching(pattern))).toEqual(found));

it('matches every name that contains the text', async () => {
  const folded = (text: string) => text.normalize('NFC').toLowerCase();
  const text = fc.string({ unit: fc.constantFrom(...'aÉΣß*?[]\\\u0301\u3099か😀') });
  await fc.assert(
    fc.property(text, text, text, (before, part, after) => {
      const name = before + part + after;
      return !folded(name).includes(folded(part)) || matching(part)(name);
    }),
  );
});

it('ends on a pattern for which backtracking would take exponential time', () => {
  expect(matching(`${'*a'.repeat(127)}b`)('a'.repeat(255))).toBe(false);
});

import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import type { FileView } from '#model/snapshot-paths.ts';
import { type Paging, sortedPage } from '#storage/paths/sorted-page.ts';

const row = (path: string, kind = 'file', modifiedAt = 0) => ({ path, kind, modifiedAt }) as FileView;

function pageOf(rows: readonly FileView[], paging: Paging) {
  const page = sortedPage(paging);
  for (const one of rows) page.add(one);
  return page.result();
}

function everyPage(rows: readonly FileView[], paging: Paging): string[] {
  const { items, next } = pageOf(rows, paging);
  return [...items.map(({ path }) => path), ...(next ? everyPage(rows, { ...paging, after: next }) : [])];
}

it('lists folders first, numbers by value, and each of two names that collate alike', () => {
  const files = ['a\nb', 'IMG_02', 'IMG_2', 'img_3', 'IMG_10'];
  const rows = [...files.toSorted().map((name) => row(name)), row('z', 'directory')];
  expect(everyPage(rows, { limit: 1 })).toEqual(['z', ...files]);
  expect(everyPage(rows, { limit: 2, descending: true })).toEqual(['z', ...files.toReversed()]);
});

it('keeps the order across pages of any size', async () => {
  const timeOf = (n: number): number => (n % 4) - 1.5;
  await fc.assert(
    fc.property(fc.uniqueArray(fc.nat(500), { size: 'medium' }), fc.integer({ min: 1, max: 9 }), (numbers, limit) => {
      const rows = numbers.map((n) => row(`p${n}`, 'file', timeOf(n)));
      const expected = numbers.toSorted((a, b) => timeOf(a) - timeOf(b) || a - b).map((n) => `p${n}`);
      expect(everyPage(rows, { sort: 'modified', limit })).toEqual(expected);
    }),
    { seed: 1, numRuns: 30 },
  );
});

it('counts the entries of all pages on each page', () => {
  const rows = [...'abcdefg'].map((name) => row(name));
  const first = pageOf(rows, { limit: 2 });
  expect([first.total, pageOf(rows, { limit: 2, after: first.next }).total]).toEqual([7, 7]);
});

it('continues after an entry that is gone, and refuses the cursor of an unsorted listing', () => {
  const rows = [row('z', 'directory'), row('a')];
  expect(everyPage(rows.slice(1), { after: pageOf(rows, { limit: 1 }).next })).toEqual(['a']);
  expect(() => pageOf(rows, { after: 'work/a' })).toThrow("previous page's next");
});

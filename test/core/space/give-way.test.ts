import { expect, test } from 'vitest';
import {
  GIVE_WAY_ORDER,
  type Need,
  needOfDisk,
  nextDespiteDelay,
  nextToGiveWay,
  type Reclaimable,
  without,
} from '#core/space/give-way.ts';
import { type Ledger, reserveFor, roomFor } from '#core/space/ledger.ts';

const [MIB, GIB] = [2 ** 20, 2 ** 30];
/** Backups leave 50 free, and the disk is full at 20. */
const disk = (freeBytes: number, quotaLeftBytes = 500): Ledger => ({ sizeBytes: 1000, freeBytes, quotaLeftBytes });
const trash = (id: string, bytes: number, storeBytes = bytes): Reclaimable => ({
  kind: 'trash',
  id,
  bytes,
  storeBytes,
});

/** What goes, in order. */
function gone(ledger: Ledger, need: Need, items: readonly Reclaimable[]): string[] {
  const next = nextToGiveWay(ledger, need, items);
  if (typeof next === 'string') return [next];
  return [
    next.id,
    ...gone(
      without(ledger, [next]),
      need,
      items.filter((item) => item !== next),
    ),
  ];
}

test('the reserves of a large disk are those that the manual states', () => {
  const uses = ['files', 'copy', 'new-data', 'backup', 'upgrade', 'standby'] as const;
  const large = { sizeBytes: 1000 * GIB };
  expect(uses.map((use) => reserveFor(use, large) / MIB)).toEqual([256, 256, 384, 8192, 8192, 9216]);
  expect(uses.map((use) => reserveFor(use, { ...large, keepFreeBytes: MIB }) / MIB)).toEqual([
    256, 256, 384, 1, 256, 1025,
  ]);
});

test('the quota limits only backups, and a promise only standbys', () => {
  const ledger = { ...disk(400, 30), promisedBytes: 200 };
  expect((['files', 'backup', 'cache', 'standby'] as const).map((use) => roomFor(use, ledger))).toEqual([
    380, 30, 350, 100,
  ]);
});

test('things give way in one order, and only until the need fits', () => {
  const items = GIVE_WAY_ORDER.toReversed().map((kind) => ({ kind, id: kind, bytes: 100 }));
  const order = ['stack-copy', 'standby', 'unused-image', 'earlier-image', 'previous-image', 'trash'];
  expect(gone(disk(20), { use: 'files', bytes: 150 }, items)).toEqual([...order.slice(0, 2), 'enough']);
  expect(gone(disk(20), { use: 'files', bytes: 600 }, items)).toEqual([...order, 'enough']);
  expect(gone(disk(20), { use: 'files', bytes: 700 }, items)).toEqual(['nothing']);
  expect(gone(disk(20), { use: 'files', bytes: 700, kinds: GIVE_WAY_ORDER }, items)).toEqual([
    ...order.slice(0, -1),
    'surplus-copy',
    'trash',
    'enough',
  ]);
});

test.each<[string, Ledger, Reclaimable[], string[]]>([
  ['nothing while it fits', disk(900, 200), [trash('old', 300)], ['enough']],
  ['the oldest entry', disk(900, 0), [trash('old', 200), trash('new', 300)], ['old', 'enough']],
  ['no entry that frees next to nothing', disk(900, 0), [trash('tiny', 1), trash('new', 300)], ['new', 'enough']],
  ['such an entry if it is needed too', disk(900, 0), [trash('tiny', 1), trash('new', 199)], ['tiny', 'new', 'enough']],
  ['no files for the quota', disk(900, 0), [trash('volume', 500, 0), trash('new', 200)], ['new', 'enough']],
  ['nothing if other files fill the disk', disk(0), [trash('old', 240)], ['nothing']],
  ['nothing if the quota would still refuse', disk(0, 0), [trash('volume', 500, 0)], ['nothing']],
  [
    'nothing more while space comes back',
    disk(50),
    [{ ...trash('old', 200), isFreeing: true }, trash('new', 200)],
    ['enough'],
  ],
])('for a backup, there gives way: %s', (_, ledger, items, expected) => {
  expect(gone(ledger, { use: 'backup', bytes: 200 }, items)).toEqual(expected);
});

test.each<[number, number, string[]]>([
  [70, 500, ['enough']],
  [69, 500, ['old', 'enough']],
  [69, 19, ['nothing']],
  [0, 39, ['nothing']],
  [0, 40, ['old', 'nothing']],
])('with %i free, the trash of %i goes only if that keeps the disk from being full', (free, bytes, expected) => {
  expect(gone(disk(free), needOfDisk(disk(free)), [trash('old', bytes)])).toEqual(expected);
});

test('while chunks wait for their collection, a disk that is filling up takes files, but no further chunks', () => {
  const [chunks, volume] = [trash('chunks', 200), trash('volume', 200, 0)];
  const next = (need: Need, ...items: Reclaimable[]) => nextDespiteDelay(disk(50), need, items, [trash('gone', 200)]);
  expect(next(needOfDisk(disk(50)), chunks, volume)).toBe(volume);
  expect(next(needOfDisk(disk(50)), chunks)).toBe('enough');
  expect(next({ use: 'backup', bytes: 100 }, chunks, volume)).toBe('enough');
});

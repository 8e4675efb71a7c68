import { describe, expect, it } from 'vitest';
import { changesBetween, compare, type Entry, entriesBackedUp, type Guarantee } from './oracle.ts';

const write = (at: number, changes: Record<string, string | null>, host = 1): Entry => ({
  host,
  sentAt: at - 5,
  acknowledgedAt: at,
  changes: new Map(Object.entries(changes)),
});
const data = (values: Record<string, string>) => new Map(Object.entries(values));

const HISTORY = [
  write(10, { old: 'o', a: '1', gone: 'g' }),
  write(20, { a: '2', gone: null }),
  write(30, { a: '3', b: '3' }),
  write(40, { c: '4' }),
];

describe('the writes that a backup holds', () => {
  it('are those acknowledged before the newest one started', () => {
    const backups = [15, 30, 25].map((startedAt) => ({ host: 1, startedAt }));
    expect(entriesBackedUp(HISTORY, backups, [])).toBe(2);
    expect(entriesBackedUp(HISTORY, [], [])).toBe(0);
  });

  it('do not include a write without an answer', () => {
    const history = [...HISTORY, { ...write(50, { d: '5' }), acknowledgedAt: undefined }];
    expect(entriesBackedUp(history, [{ host: 1, startedAt: 99 }], [])).toBe(4);
  });

  it("are not raised by a successor's backup until the successor has been read", () => {
    const cuts = [{ hosts: [1], at: 38 }];
    const backups = [
      { host: 1, startedAt: 25 },
      { host: 2, startedAt: 60 },
      { host: 1, startedAt: 70 },
    ];
    expect(entriesBackedUp(HISTORY, backups, cuts)).toBe(2);
    expect(entriesBackedUp([...HISTORY, write(65, { c: null })], backups, cuts)).toBe(5);
  });

  it('are not lowered by a power cut of another host', () => {
    expect(entriesBackedUp(HISTORY, [{ host: 1, startedAt: 70 }], [{ hosts: [2, 3], at: 50 }])).toBe(4);
  });
});

describe('data after two backed-up writes and two later ones', () => {
  const judge = (found: Record<string, string>, guarantee: Guarantee) =>
    compare(HISTORY, 2, data(found), guarantee).map(({ kind }) => kind);

  it.each<[string, Record<string, string>, string[], string[]]>([
    ['as in the backup', { old: 'o', a: '2' }, [], []],
    ['with one later write', { old: 'o', a: '3', b: '3' }, [], []],
    ['with all writes', { old: 'o', a: '3', b: '3', c: '4' }, [], []],
    ['empty', {}, ['missing', 'missing'], ['missing', 'missing']],
    ['without a key that never changed', { a: '3', b: '3', c: '4' }, ['missing'], ['missing']],
    ['with an older value', { old: 'o', a: '1' }, ['missing'], ['missing']],
    ['with a removed key', { old: 'o', a: '2', gone: 'g' }, ['missing'], ['missing']],
    ['with a damaged backed-up value', { old: 'o', a: 'x' }, ['corrupt'], ['corrupt']],
    ['with a key that was never written', { old: 'o', a: '2', z: 'x' }, ['corrupt'], ['corrupt']],
    ['with a damaged new value', { old: 'o', a: '3', b: 'x' }, ['corrupt'], []],
    ['with half of a later write', { old: 'o', a: '3' }, ['corrupt'], []],
    ['with later writes out of order', { old: 'o', a: '2', c: '4' }, ['corrupt'], []],
  ])('%s', (_, found, ofDatabase, ofFiles) => {
    expect(judge(found, 'transactions')).toEqual(ofDatabase);
    expect(judge(found, 'unsynced')).toEqual(ofFiles);
  });

  it('goes on from what a successor had', () => {
    const successor = data({ old: 'o', a: '2' });
    const changes = changesBetween(data({ old: 'o', a: '3', b: '3', c: '4' }), successor);
    const history = [...HISTORY, { ...write(50, {}, 2), changes }, write(60, { d: '6' }, 2)];
    expect(compare(history, 6, data({ old: 'o', a: '2', d: '6' }), 'transactions')).toEqual([]);
    expect(compare(history, 6, successor, 'transactions')).toEqual([
      { kind: 'missing', text: 'd is absent, but must be 6 or newer' },
    ]);
  });
});

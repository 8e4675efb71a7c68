import { describe, expect, it } from 'vitest';
import { changesBetween, compare, type Entry } from '../power-cuts/oracle.ts';
import { entriesOwed, ioErrorsIn, longestStallMs, lostWrites } from './oracle.ts';

const write = (n: number, acknowledgedAt: number | undefined): Entry => ({
  host: 1,
  sentAt: 0,
  acknowledgedAt,
  changes: new Map([`row-${n}`, 'cell'].map((key) => [key, String(n)])),
});
const dataAfter = (writes: number) =>
  new Map(Array.from({ length: writes }, (_, index) => [...write(index + 1, 0).changes]).flat() as [string, string][]);
/** The client had sent `sent` writes, and found the first `found`. */
const reading = (sent: number, found: number, acknowledgedAt = 100): Entry => ({
  host: 2,
  sentAt: 0,
  acknowledgedAt,
  changes: changesBetween(dataAfter(sent), dataAfter(found)),
  isReading: true,
});

const HISTORY = [write(1, 10), write(2, 20), write(3, 50), write(4, undefined)];

describe('after three acknowledged writes and one in flight', () => {
  const problems = (found: ReadonlyMap<string, string>, history = HISTORY) =>
    compare(history, entriesOwed(history), found, 'transactions').map(({ kind }) => kind);

  it.each([3, 4])('accepts the first %i', (found) => {
    expect(problems(dataAfter(found))).toEqual([]);
    expect(lostWrites([...HISTORY, reading(4, found)])).toBe(0);
  });

  it.each([0, 1, 2])('counts what the first %i lack', (found) => {
    expect(problems(dataAfter(found))).toContain('missing');
    expect(lostWrites([...HISTORY, reading(4, found)])).toBe(3 - found);
  });

  it('refuses half of the write in flight', () => {
    expect(problems(dataAfter(3).set('row-4', '4'))).toEqual(['corrupt']);
  });

  it('owes the write in flight once it has been read', () => {
    expect(problems(dataAfter(3), [...HISTORY, reading(4, 4)])).toContain('missing');
  });
});

it('measures a stall between acknowledged writes and up to the ends of the interval', () => {
  expect(longestStallMs(HISTORY, 0, 60)).toBe(30);
  expect(longestStallMs(HISTORY, 45, 60)).toBe(10);
  expect(longestStallMs([...HISTORY, reading(4, 4, 100)], 0, 150)).toBe(100);
});

it("recognizes each database's I/O errors, and not its recovery", () => {
  const errors = [
    'PANIC:  could not fdatasync file "000000010000000000000001": Input/output error',
    '[ERROR] InnoDB: Operating system error number 5 in a file operation.',
    'Runtime error near line 9: disk I/O error (10)',
    '# Error writing to the AOF file: Read-only file system',
  ];
  const others = ['LOG:  database system was not properly shut down', 'InnoDB: Starting crash recovery', 'errno: 51'];
  expect(ioErrorsIn([...others, ...errors].join('\n'))).toEqual(errors);
});

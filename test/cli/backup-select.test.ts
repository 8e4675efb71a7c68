import { expect, test } from 'vitest';
import { backupAt, backupById } from '#features/data/backup/cli/backup/select.ts';
import { parseTime } from '#model/typed-time.ts';
import type { BackupView } from '#services/api/schemas-data.ts';

const NOW = Date.UTC(2026, 4, 31, 12);
const kept = [
  { id: 'bafkrei-restored', at: 1000, kind: 'backup' },
  { id: 'bafkrei-second', at: 2000, kind: 'backup' },
  { id: 'bafkrei-branch', at: 3000, kind: 'branch' },
] as BackupView[];
const history = { id: 'db.0', kept };

test.each([
  ['10m', NOW - 600_000],
  ['1h30m ago', NOW - 5_400_000],
  ['2026-05-31T12:00Z', NOW],
  ['2026-05-31 12:00:00.000 UTC', NOW],
  ['2026-05-31T14:00:00+0200', NOW],
  ['2026-05-31 08:00', new Date(2026, 4, 31, 8).getTime()],
  ['2026-05-30', new Date(2026, 4, 31).getTime() - 1],
])('--at %s', (text, atMs) => expect(parseTime('--at', text, 'end', NOW)).resolves.toMatchObject({ atMs }));

test.each(['', '0', '10', '05/06/2026', '2026-02-30', '2026-05-31T25:00'])('--at %j is refused', (text) =>
  expect(parseTime('--at', text, 'end', NOW)).rejects.toThrow(text.includes('/') ? 'ambiguous' : 'expected an age'),
);

test('a time selects the last backup before it, never a later one or a branch', () => {
  expect([1999, 2000, 9000].map((at) => backupAt(history, at).at)).toEqual([1000, 2000, 2000]);
  expect(() => backupAt(history, 999)).toThrow('the oldest is from');
});

test('an id has to be unambiguous', () => {
  expect(backupById(history, 'second').at).toBe(2000);
  expect(() => backupById(history, 'bafkrei')).toThrow('matches 3');
  expect(() => backupById(history, 'h')).toThrow('at least 6');
});

test('a backup that was still being taken is passed over', () => {
  const slow = { id: 'db.0', kept: kept.map((one) => ({ ...one, spanMs: 600 })) };
  expect([2599, 2600].map((at) => backupAt(slow, at).at)).toEqual([1000, 2000]);
});

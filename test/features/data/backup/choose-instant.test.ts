import { expect, it } from 'vitest';
import { describeMoments, instantAt } from '#features/data/backup/cli/backup/instants.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';

const MINUTE = 60_000;

/** A backup's id is its data set and its minute. An instant is its minute and the minutes of its backups. */
function historyOf(
  sets: Record<string, (number | [number, Partial<BackupView>])[]>,
  instants: number[][],
  running = ['db'],
): StackHistory {
  const items = Object.entries(sets).map(([set, all]) => ({
    id: set,
    kept: all.map((one, i) => {
      const [minute, fields] = typeof one === 'number' ? [one, {}] : one;
      return { id: set + minute, set, at: minute * MINUTE, kind: 'backup', newest: i === all.length - 1, ...fields };
    }),
  }));
  const views = instants.map(([minute = 0, ...own]) => ({
    at: minute * MINUTE,
    backups: own.map((one, i) => `${items[i]?.id}${one}`),
    isManual: false,
  }));
  return { items, instants: views, running, warnings: [] } as StackHistory;
}

const chosen = (history: StackHistory, minute: number) => instantAt(history, minute * MINUTE)?.backups.join(' ');

it('prefers the last instant to later backups, unless the stack had none for a long time', () => {
  const history = historyOf({ db: [1, 2, 3, 30], app: [1, 2] }, [
    [1, 1, 1],
    [2, 2, 2],
  ]);
  expect([0.5, 1.5, 3.5, 31].map((minute) => chosen(history, minute))).toEqual([
    undefined,
    'db1 app1',
    'db2 app2',
    undefined,
  ]);
  expect(chosen(historyOf({ db: [1, [30, { pinned: true }]], app: [1] }, [[1, 1, 1]]), 31)).toBe('db1 app1');
});

it('lets the listed time of a backup choose that backup', () => {
  const history = historyOf({ db: [1, 2, 3], app: [1, 2] }, [
    [1, 1, 1],
    [2.01, 2, 2],
  ]);
  expect([chosen(history, 2), chosen(history, 3)]).toEqual(['db2 app2', undefined]);
});

it('takes the last writes of a stack that has stopped', () => {
  expect(chosen(historyOf({ db: [1, 2], app: [1, 2] }, [[1, 1, 1]], []), 3)).toBeUndefined();
});

it('does not return to the data that the last restore has set aside', () => {
  const sets = { db: [1, [2, { kind: 'branch' }]], app: [1, 2] } satisfies Parameters<typeof historyOf>[0];
  const [first, stop, restored] = [
    [1, 1, 1],
    [2.1, 2, 2],
    [2.2, 1, 1],
  ];
  expect(chosen(historyOf(sets, [first, stop]), 3)).toBeUndefined();
  expect(chosen(historyOf(sets, [first, stop]), 2.1)).toBe('db2 app2');
  expect(chosen(historyOf(sets, [first, stop, restored]), 3)).toBe('db1 app1');
});

it('warns of mixed times, and names the nearest instant', () => {
  const history = historyOf({ db: [1, 5], app: [1, 3] }, [[1, 1, 1]]);
  const newest = history.items.map(({ kept }) => kept.at(-1) as BackupView);
  expect(describeMoments(history, newest, 6 * MINUTE, 'restore shop')).toEqual([
    expect.stringContaining('different moments, 2 minutes apart'),
    "The nearest common instant: restore shop --at '1970-01-01 00:01:00.000 UTC'",
  ]);
});

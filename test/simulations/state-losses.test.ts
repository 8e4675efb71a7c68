import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { goodTimesOf } from '#core/state/backup-holds.ts';
import { backupAlerts } from '#features/monitoring/alerts/conditions.ts';
import type { ChunkId } from '#model/backups.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { desire } from '#test/core/state/fixtures.ts';
import { DAY, HOUR, MINUTE, ModelledData, SECOND, SET } from '#test/fixtures/modelled-data.ts';

const TIERED = { keep: 5, tiers: DEFAULT_TIERS };
const PHOTOS = 80;
const range = (count: number, from = 0): number[] => Array.from({ length: count }, (_, i) => from + i);
const photo = (i: number): string => `photos/${i}.jpg`;
const alertsOf = (data: ModelledData): string[] => backupAlerts(data.set).map(({ type }) => type);

/** Photos of this age, beside a database that is written before each backup. */
function library(ageMs: number, policy: Partial<BackupPolicy> = TIERED) {
  const data = new ModelledData(policy);
  const backUp = (afterMs: number): ChunkId => {
    data.write('index.db', 5000, data.now + afterMs);
    return data.backUp(afterMs);
  };
  backUp(40 * DAY);
  backUp(40 * DAY);
  for (const i of range(PHOTOS)) data.write(photo(i), 30_000 + data.random(20_000), data.now - ageMs);
  return { data, backUp, good: backUp(SECOND) };
}

const LOSSES = {
  deleted: (data, i) => data.files.delete(photo(i)),
  overwritten: (data, i) => data.write(photo(i), 40_000),
  truncated: (data, i) => data.write(photo(i), 0),
  'encrypted with a suffix': (data, i) => {
    data.write(`${photo(i)}.locked`, (data.files.get(photo(i))?.size ?? 0) + 16);
    data.files.delete(photo(i));
  },
  'encrypted under another name': (data, i) => {
    data.write(`vault/${data.random(1e9)}`, 40_000);
    data.files.delete(photo(i));
  },
  'packed into an archive': (data, i) => {
    data.write('all.7z', (data.files.get('all.7z')?.size ?? 0) + 40_000);
    data.files.delete(photo(i));
  },
} satisfies Record<string, (data: ModelledData, i: number) => unknown>;

describe('a large loss of old files', () => {
  it.each(Object.entries(LOSSES))(
    'that are %s, at any pace, holds only the last complete backup',
    async (_how, lose) => {
      const paces = fc.record({
        // The slowest pace is one photo in six hours, or 5 % a day.
        pauseMs: fc.constantFrom(2 * SECOND, 11 * SECOND, 20 * MINUTE, 6 * HOUR),
        batches: fc.array(fc.oneof(fc.constant(1), fc.integer({ min: 1, max: 9 })), { minLength: 1, maxLength: 4 }),
        count: fc.integer({ min: PHOTOS / 2, max: PHOTOS }),
        policy: fc.constantFrom<Partial<BackupPolicy>>(TIERED, { keep: 1 }),
      });
      const property = fc.property(paces, ({ pauseMs, batches, count, policy }) => {
        const { data, backUp, good } = library(2000 * DAY, policy);
        for (let step = 0, done = 0; done < count; step++) {
          const batch = range(Math.min(batches[step % batches.length] ?? 1, count - done), done);
          for (const i of batch) lose(data, i);
          done += batch.length;
          backUp(pauseMs);
          data.thin();
        }
        expect([data.held, alertsOf(data).length]).toEqual([[good], 1]);
      });
      await fc.assert(property, { seed: 143, numRuns: 12 });
    },
  );

  it.each(Object.entries(LOSSES))('that are %s at once is reported, and protects exports', (how, lose) => {
    const { data, backUp, good } = library(30 * DAY);
    for (const i of range(PHOTOS / 2)) lose(data, i);
    backUp(MINUTE);
    const isRewrite = ['overwritten', 'truncated', 'encrypted with a suffix'].includes(how);
    expect([data.held, alertsOf(data)]).toEqual([[good], [isRewrite ? 'backup.rewritten' : 'backup.shrunk']]);
    expect(goodTimesOf(data.set)).toContain(data.now - 1);
  });

  it('is noticed right after an import that took two backups', () => {
    const data = new ModelledData(TIERED);
    let good = data.backUp(0);
    for (const part of [range(30), range(50, 30)]) {
      for (const i of part) data.write(photo(i), 100_000, data.now - 2000 * DAY);
      good = data.backUp(10 * SECOND);
    }
    for (const step of range(2)) {
      for (const i of range(20, 20 * step)) data.files.delete(photo(i));
      data.backUp(10 * SECOND);
    }
    expect(data.held).toEqual([good]);
  });

  it('does not go back to a single edit of an hour before', () => {
    const { data, backUp } = library(30 * DAY);
    data.files.delete(photo(0));
    backUp(MINUTE);
    const good = backUp(HOUR);
    for (const i of range(PHOTOS)) data.files.delete(photo(i));
    backUp(MINUTE);
    expect(data.held).toEqual([good]);
  });

  it('is reported for a few files that are half of the data', () => {
    const data = new ModelledData(TIERED);
    for (const i of range(6)) data.write(`${i}.mkv`, 4e9, data.now - 90 * DAY);
    const good = data.backUp(MINUTE);
    for (const i of range(3)) data.files.delete(`${i}.mkv`);
    data.backUp(MINUTE);
    expect(data.held).toEqual([good]);
  });
});

it('a deletion of new files over many backups holds the one from before it', () => {
  const { data, backUp, good } = library(0, { keep: 1 });
  for (const step of range(4)) {
    for (const i of range(PHOTOS / 4, (step * PHOTOS) / 4)) data.files.delete(photo(i));
    backUp(10 * SECOND);
    backUp(10 * SECOND);
  }
  expect(data.held).toEqual([good]);
});

describe.each([
  ['old', 30 * DAY],
  ['new', 0],
])('a hold for %s files', (_age, ageMs) => {
  function deleted() {
    const { data, backUp, good } = library(ageMs);
    const files = new Map(data.files);
    for (const i of range(PHOTOS)) data.files.delete(photo(i));
    backUp(MINUTE);
    const putBack = (count: number): void => {
      for (const [path, file] of [...files].filter(([path]) => path !== 'index.db').slice(0, count))
        data.files.set(path, file);
    };
    return { data, backUp, good, putBack };
  }

  it('ends once they are all back, and a second loss is reported again', async () => {
    const { data, backUp, good, putBack } = deleted();
    putBack(PHOTOS - 2);
    backUp(MINUTE);
    await data.checkReturns();
    expect(data.held).toEqual([good]);
    putBack(PHOTOS);
    const whole = backUp(MINUTE);
    await data.checkReturns();
    expect([data.held, alertsOf(data)]).toEqual([[], []]);
    for (const i of range(PHOTOS)) data.files.delete(photo(i));
    backUp(MINUTE);
    expect(data.held).toEqual([whole]);
  });

  it('stays if other files take their names', async () => {
    const { data, backUp, good } = deleted();
    for (const i of range(PHOTOS)) data.write(photo(i), 50_000);
    backUp(MINUTE);
    await data.checkReturns();
    expect(data.held).toEqual([good]);
  });

  it('stays if the application fills its emptied volume with the same files and a new database', async () => {
    const { data, backUp, good, putBack } = deleted();
    data.files.clear();
    data.backUp(MINUTE);
    putBack(PHOTOS);
    for (const _ of range(12)) {
      backUp(MINUTE);
      await data.checkReturns();
    }
    expect(data.held).toContain(good);
  });

  it('ends when an earlier backup that has them is restored, and is renewed by the undo', async () => {
    const { data, backUp, good: earlier } = library(ageMs);
    const good = backUp(SECOND);
    for (const i of range(PHOTOS)) data.files.delete(photo(i));
    const remnant = backUp(SECOND);
    data.story.run(desire('t1', 'stopped'));
    data.story.run({ type: 'backup.choose', set: SET, root: earlier });
    expect(data.held).toEqual([good]);
    await data.checkReturns();
    expect(data.held).toEqual([]);
    data.story.run({ type: 'backup.choose', set: SET, root: remnant });
    expect(data.held).toEqual([earlier]);
  });
});

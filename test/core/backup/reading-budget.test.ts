import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { type Check, DAY_MS, nextPart, ReadingBudget } from '#core/backup/reading-budget.ts';
import type { CheckProgress } from '#model/background-checks.ts';
import { dataSetOf } from '#model/backups.ts';
import { openReadingBudget } from '#features/data/backup/service/saved-checks.ts';
import { temporaryDirectory } from '#test/features/monitoring/logs/bed.ts';

const [MIB, GIB, TIB] = [1024 ** 2, 1024 ** 3, 1024 ** 4];
const HOUR_MS = 3_600_000;
const HARD_DISK_BYTES_PER_MS = 120_000;

/** A machine in virtual time, whose checks ask once a minute and read one after the other. */
function machine(sizes: readonly number[], { everyMs = HOUR_MS, bytesPerMs = HARD_DISK_BYTES_PER_MS } = {}) {
  const volumes = sizes.map((totalBytes, i) => {
    const check: Check = { kind: 'standby', set: dataSetOf('db', i), everyMs, firstMs: 0, retryMs: 0 };
    return { check, totalBytes, readBytes: 0, passes: [] as number[] };
  });
  const disk = { now: 0, busyMs: 0, budget: new ReadingBudget() };
  function run(ms: number): void {
    for (const until = disk.now + ms; disk.now < until; disk.now += 60_000)
      for (const volume of volumes) {
        const { check, totalBytes } = volume;
        if (!disk.budget.isDue(check, disk.now, disk.now)) continue;
        const { start, end } = nextPart(disk.budget.doneBytes(check), totalBytes, 8 * GIB);
        const [begunAt, bytes] = [disk.now, Math.min(end, totalBytes) - start];
        disk.now += bytes / bytesPerMs;
        disk.busyMs += bytes / bytesPerMs;
        volume.readBytes += bytes;
        disk.budget.stepEnded(check, begunAt, disk.now, disk.now, { end, totalBytes });
        if (end >= totalBytes) volume.passes.push(disk.now);
      }
  }
  return { disk, volumes, run };
}

const longestGap = (times: readonly number[] = []): number =>
  Math.max(...times.map((at, i) => at - (times[i - 1] ?? 0)));

test('beside a terabyte, small volumes are checked hourly, and the terabyte once in three days and then after a month', () => {
  const { disk, volumes, run } = machine([TIB, 100 * MIB, 100 * MIB, 500 * MIB]);
  run(2 * DAY_MS);
  expect(disk.busyMs / disk.now).toBeGreaterThan(0.045);
  expect(disk.busyMs / disk.now).toBeLessThan(0.051);
  run(29 * DAY_MS);
  expect(volumes[0]).toMatchObject({ readBytes: TIB, passes: [expect.any(Number)] });
  expect(longestGap(volumes[0]?.passes)).toBeLessThan(3 * DAY_MS);
  for (const { passes } of volumes.slice(1)) expect(longestGap(passes)).toBeLessThan(HOUR_MS + 180_000);
  run(5 * DAY_MS);
  expect(volumes[0]?.passes).toHaveLength(2);
});

test('a fast disk does not read a large volume every day either', () => {
  const { volumes, run } = machine([128 * GIB], { bytesPerMs: 3_000_000 });
  run(7 * DAY_MS);
  expect(volumes[0]?.readBytes).toBe(2 * 128 * GIB);
});

test('any mixture of volumes stays near the budget, and each gets its share', async () => {
  const size = fc.oneof(fc.integer({ min: MIB, max: 2 * GIB }), fc.integer({ min: GIB, max: 2 * TIB }));
  await fc.assert(
    fc.property(fc.array(size, { minLength: 1, maxLength: 12 }), (sizes) => {
      const { disk, volumes, run } = machine(sizes);
      run(3 * DAY_MS);
      // The last step of each has not been paid for yet.
      const unpaidMs = (sizes.length * 8 * GIB) / HARD_DISK_BYTES_PER_MS;
      expect(disk.busyMs - unpaidMs).toBeLessThan(0.051 * disk.now);
      const equalBytes = (0.05 * disk.now * HARD_DISK_BYTES_PER_MS) / sizes.length;
      for (const { readBytes, totalBytes } of volumes)
        expect(readBytes).toBeGreaterThanOrEqual(Math.min(totalBytes, 0.9 * equalBytes));
    }),
    { seed: 1, numRuns: 20 },
  );
});

test('a machine that restarts every day finishes a large volume once, and reads nothing twice', () => {
  const { disk, volumes, run } = machine([TIB], { everyMs: DAY_MS });
  for (let day = 0; day < 20; day++) {
    run(DAY_MS);
    disk.budget = new ReadingBudget(disk.budget.progress());
  }
  expect(volumes[0]).toMatchObject({ readBytes: TIB, passes: [expect.any(Number)] });
});

test('a failed part is repeated after a growing pause, and a new occasion brings a small check forward', () => {
  const budget = new ReadingBudget();
  const check: Check = { kind: 'copies', set: dataSetOf('db', 0), everyMs: DAY_MS, firstMs: 10, retryMs: 100 };
  const dueAmong = (one: Check, ...times: number[]) => times.map((now) => budget.isDue(one, now, now));
  expect(dueAmong(check, 0, 9, 10)).toEqual([false, false, true]);
  budget.stepEnded(check, 10, 10, 10, { end: 5, totalBytes: 9 });
  budget.stepEnded(check, 10, 10, 10, undefined);
  expect(dueAmong(check, 109, 110)).toEqual([false, true]);
  budget.stepEnded(check, 110, 110, 110, undefined);
  expect([...dueAmong(check, 309, 310), budget.doneBytes(check)]).toEqual([false, true, 5]);
  budget.stepEnded(check, 310, 310, 310, { end: 9, totalBytes: 9 });
  expect(dueAmong(check, 1000)).toEqual([false]);
  expect(dueAmong({ ...check, occasion: 'new copy' }, 1000, 1010)).toEqual([false, true]);
});

test('a pass begins again if its data has shrunk', () => {
  expect([nextPart(20, 15, 10), nextPart(5, 8, 10)]).toEqual([
    { start: 0, end: 10 },
    { start: 0, end: Number.POSITIVE_INFINITY },
  ]);
});

test('progress survives a restart, and a damaged file only loses it', async () => {
  const dir = temporaryDirectory();
  const progress: CheckProgress = {
    kind: 'copies',
    set: dataSetOf('db', 0),
    doneBytes: 5,
    totalBytes: 9,
    finishedAt: null,
  };
  const { budget, save } = await openReadingBudget(dir);
  budget.stepEnded({ ...progress, everyMs: 1, firstMs: 0, retryMs: 0 }, 0, 1, 1, { end: 5, totalBytes: 9 });
  budget.lastChunk = 'chunk';
  await save();
  const again = (await openReadingBudget(dir)).budget;
  expect([again.progress(), again.lastChunk]).toEqual([[progress], 'chunk']);
  const negative = JSON.stringify({ checks: [{ ...progress, doneBytes: -1 }], lastChunk: null });
  for (const text of [negative, ...(await fc.sample(fc.oneof(fc.json(), fc.string()), { seed: 1, numRuns: 50 }))]) {
    writeFileSync(join(dir, 'trees/checks.json'), text);
    expect((await openReadingBudget(dir)).budget.progress()).toEqual([]);
  }
});

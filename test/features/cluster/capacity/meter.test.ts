import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { coarse, ReplicaMeter, RoomMeter } from '#features/cluster/capacity/core/meter.ts';
import type { MeasuredNeed } from '#model/needs.ts';

const MIB = 2 ** 20;
const MINUTE = 60_000;

/** Replicas of one task, sampled every 10 s, and the record that they share. */
function task(replicas = 1) {
  const meters = Array.from({ length: replicas }, () => new ReplicaMeter(0));
  const self = {
    now: 0,
    specVersion: 1,
    need: undefined as MeasuredNeed | undefined,
    /** Returns the number of log entries. */
    run(minutes: number, mibOf: (slot: number) => number, cpusOf = () => 0): number {
      let entries = 0;
      for (const end = self.now + minutes * MINUTE; self.now < end;) {
        self.now += 10_000;
        for (const [slot, meter] of meters.entries()) {
          meter.add({ memoryBytes: mibOf(slot) * MIB, cpus: cpusOf() }, self.now);
          const next = meter.correct(self.need, { slot, specVersion: self.specVersion, replicas });
          if (next !== undefined) [self.need, entries] = [next, entries + 1];
        }
      }
      return entries;
    },
    mib: () => [self.need?.memoryBytes, self.need?.usualBytes].map((bytes = 0) => bytes / MIB),
  };
  return self;
}

test('a figure is rounded up by little', async () => {
  const property = fc.property(fc.integer({ min: 0, max: 2 ** 42 }), (bytes) => {
    expect(coarse(bytes)).toBeGreaterThanOrEqual(bytes);
    expect(coarse(bytes)).toBeLessThanOrEqual(bytes + Math.max(4 * MIB, bytes / 16));
  });
  await fc.assert(property, { seed: 90 });
});

describe('the need of a task', () => {
  test('is recorded once, and an idle day of noise adds no log entry', async () => {
    const property = fc.property(
      fc.integer({ min: 1, max: 9000 }),
      fc.iterator(fc.nat(1000), { minLength: Number.POSITIVE_INFINITY }),
      (mib, noise) => {
        const share = (): number => (noise.next().value as number) / 1000;
        const idle = task();
        const run = (minutes: number) =>
          idle.run(
            minutes,
            () => mib * (1 + 0.04 * share()),
            () => 0.03 * share(),
          );
        expect([run(1), run(26 * 60)]).toEqual([1, 0]);
      },
    );
    await fc.assert(property, { seed: 90, numRuns: 10 });
  });

  test('rises at once for a peak, and its usual part only for what lasts', () => {
    const one = task();
    one.run(1, () => 100);
    expect(one.mib()).toEqual([108, 100]);
    one.run(1 / 6, () => 600);
    expect(one.mib()).toEqual([640, 100]);
    one.run(1 / 3, () => 600);
    expect(one.mib()).toEqual([640, 608]);
  });

  test('keeps a peak for a day, and the usual part for two hours', () => {
    const one = task();
    one.run(1, () => 600);
    one.run(125, () => 100);
    expect(one.mib()).toEqual([640, 100]);
    one.run(21 * 60, () => 100);
    expect(one.mib()).toEqual([640, 100]);
    one.run(3 * 60, () => 100);
    expect(one.mib()).toEqual([108, 100]);
  });

  test('falls within minutes after an update', () => {
    const one = task();
    one.need = { memoryBytes: 640 * MIB, usualBytes: 608 * MIB, cpus: 2, slot: 0, specVersion: 1 };
    one.specVersion = 2;
    expect([one.run(9, () => 100), one.run(2, () => 100)]).toEqual([0, 1]);
    expect(one.need).toEqual({ memoryBytes: 108 * MIB, usualBytes: 100 * MIB, cpus: 0, slot: 0, specVersion: 2 });
  });

  test('is that of the largest replica, which the smaller ones do not overwrite', () => {
    const three = task(3);
    const run = (minutes: number) => three.run(minutes, (slot) => [100, 600, 50][slot] ?? 0);
    run(1);
    expect([run(30 * 60), three.mib()]).toEqual([0, [640, 608]]);
  });

  test('has the mean of its CPU usage, without its start', () => {
    const one = task();
    one.run(
      1,
      () => 10,
      () => 4,
    );
    one.run(
      15,
      () => 10,
      () => 0.5,
    );
    expect(one.need?.cpus).toBe(0.5);
  });
});

describe('the room of a machine', () => {
  function machine(totalMib: number, reservedMib = 0) {
    const meter = new RoomMeter();
    let now = 0;
    return (outsideMib: number, { swapMib = 0, cpus = 0 } = {}) => {
      const offered = { memoryBytes: (totalMib - reservedMib) * MIB, cpus: 4 };
      const reserved = { memoryBytes: reservedMib * MIB, cpus: 0 };
      now += 10_000;
      meter.add(
        { offered, reserved, outside: { memoryBytes: outsideMib * MIB, cpus }, freeSwapBytes: swapMib * MIB },
        now,
      );
      return meter.room as NonNullable<typeof meter.room>;
    };
  }

  test('leaves out what else runs there and a margin, but ignores noise and a single reading', () => {
    const sample = machine(1000);
    expect([300, 320, 280, 900, 310, 700, 700].map((mib) => sample(mib).memoryBytes / MIB)).toEqual([
      522, 522, 522, 522, 522, 122, 122,
    ]);
  });

  test('does not count twice what the setting `reserved` keeps free', () => {
    expect([machine(4000, 1000)(300), machine(4000, 1000)(2000)].map((room) => room.memoryBytes / MIB)).toEqual([
      3000, 1672,
    ]);
  });

  test('has free swap up to half of the memory', () => {
    expect([100, 8000].map((swapMib) => machine(1000)(0, { swapMib }).swapBytes / MIB)).toEqual([100, 500]);
  });

  test('loses the cores that others have used for ten minutes', () => {
    const sample = machine(1000);
    const cpus = Array.from({ length: 62 }, () => sample(0, { cpus: 1.5 }).cpus);
    expect([cpus[50], cpus[61]]).toEqual([4, 2.5]);
  });
});

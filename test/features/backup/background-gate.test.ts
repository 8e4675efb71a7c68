import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { readPressure } from '../../../src/adapters/host/pressure.ts';
import { BackgroundGate, unlessPostponed } from '../../../src/features/backup/service/background-gate.ts';
import { dataSetOf } from '../../../src/model/backups.ts';
import { monoMs } from '../../../src/model/ids.ts';

const GIB = 1024 ** 3;

function machine(fields = {}) {
  const state = { now: 0, cpu: 0, io: 0, memory: 8 * GIB, isBackingUp: false, ...fields };
  const gate = new BackgroundGate({
    clock: { mono: () => monoMs(state.now) },
    pressure: (resource) => state[resource],
    memoryBytes: () => state.memory,
    isBackingUp: () => state.isBackingUp,
  });
  /** The work never ends. */
  const starts = (name = 'db', sizeBytes = GIB) => {
    let hasStarted = false;
    void unlessPostponed(gate, { kind: 'trial', set: dataSetOf(name, 0), sizeBytes }, () => {
      hasStarted = true;
      return new Promise(() => {});
    });
    return hasStarted;
  };
  return { state, starts };
}

test.each([
  [{}, true],
  [{ cpu: 90 }, false],
  [{ io: 40 }, false],
  [{ isBackingUp: true }, true],
  [{ isBackingUp: true, memory: GIB }, false],
])('with %j, heavy work starts: %s; light work always does', (fields, expected) => {
  const { starts } = machine(fields);
  expect([starts(), starts('small', 1000)]).toEqual([expected, true]);
});

test('a busy machine starts the work after five minutes, and then waits again', () => {
  const { state, starts } = machine({ cpu: 100 });
  const seen = [0, 299_000, 300_000, 301_000].map((now) => Object.assign(state, { now }) && starts());
  expect(seen).toEqual([false, false, true, false]);
});

test('a small machine runs one at a time, however long the other has waited', () => {
  const { state, starts } = machine({ memory: GIB });
  expect([starts('a'), starts('b')]).toEqual([true, false]);
  state.now = 3_600_000;
  expect(starts('b')).toBe(false);
});

test("the pressure is the kernel's `some avg10`, and 0 without one", () => {
  const root = mkdtempSync(join(tmpdir(), 'pressure-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  mkdirSync(join(root, 'proc/pressure'), { recursive: true });
  const line = (kind: string, avg10: string) => `${kind} avg10=${avg10} avg60=1.00 avg300=2.00 total=3\n`;
  writeFileSync(join(root, 'proc/pressure/io'), line('some', '41.50') + line('full', '7.00'));
  expect([readPressure('io', root), readPressure('cpu', root)]).toEqual([41.5, 0]);
});

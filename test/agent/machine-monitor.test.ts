import * as fc from 'fast-check';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { chooseChecks, startMachineMonitor } from '#agent/machine-monitor.ts';
import { stepCheck, UNCHECKED } from '#core/machine-checks/check-state.ts';
import { monoMs } from '#model/ids.ts';
import type { CheckResult } from '#model/machine-faults.ts';
import type { Clock } from '#ports/clock.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { MachineCheck } from '#ports/machine-check.ts';

const BROKEN: CheckResult = { affects: ['storage'], cause: 'broken', remedy: 'mend it' };
const clock = {
  mono: () => Date.now(),
  at: (at: number, callback: () => void) => {
    const timer = setTimeout(callback, at - Date.now());
    return () => clearTimeout(timer);
  },
} as unknown as Clock;
const pass = (seconds: number) => vi.advanceTimersByTimeAsync(seconds * 1000);

// On a whole second, as the rounds are.
beforeEach(() => void vi.useFakeTimers({ now: 0 }));
afterEach(() => void vi.useRealTimers());

function monitored(...checks: Partial<MachineCheck>[]) {
  const machine = { result: 'healthy' as CheckResult, changes: 0 };
  const monitor = startMachineMonitor(
    checks.map((check, i) => ({
      kind: `k${i}`,
      everyMs: 1000,
      raiseAfterMs: 5000,
      run: () => machine.result,
      ...check,
    })),
    { clock, log: SILENT_LOG, onChange: () => machine.changes++ },
  );
  return Object.assign(machine, monitor);
}

test('a fault is raised when it has lasted, and cleared when it has been gone for 15 s', async () => {
  const m = monitored({});
  m.result = BROKEN;
  await pass(5);
  expect(m.faults()).toEqual([]);
  await pass(60);
  expect(m.faults()).toEqual([{ kind: 'k0', ...BROKEN }]);
  expect(m.changes).toBe(1);
  m.result = 'healthy';
  await pass(15);
  expect(m.faults()).toMatchObject([{ recovering: true }]);
  await pass(1);
  expect(m.faults()).toEqual([]);
});

test('a check that cannot tell neither raises nor clears a fault', async () => {
  const m = monitored({}, { run: () => Promise.reject(new Error('timeout')) }, { run: () => new Promise(() => {}) });
  m.result = 'unknown';
  await pass(60);
  expect(m.faults()).toEqual([]);
  m.result = BROKEN;
  await pass(6);
  m.result = 'unknown';
  await pass(600);
  expect(m.faults()).toEqual([{ kind: 'k0', ...BROKEN }]);
});

test('a repair that helps raises nothing, however often it is needed', async () => {
  const m = monitored({ raiseAfterMs: 0, repair: async () => void Object.assign(m, { result: 'healthy' }) });
  for (let i = 0; i < 20; i++) {
    m.result = BROKEN;
    await pass(1);
    expect(m.result).toBe('healthy');
  }
  expect(m.changes).toBe(0);
});

test('a repair that fails is tried less and less often, and the fault is raised', async () => {
  const repair = vi.fn(() => Promise.reject(new Error('refused')));
  const m = monitored({ repair });
  m.result = BROKEN;
  await pass(300);
  expect(m.faults()).toHaveLength(1);
  expect(repair).toHaveBeenCalledTimes(10);
  m.stop();
  await pass(300);
  expect(repair).toHaveBeenCalledTimes(10);
});

test('texts and the number of faults stay within what other peers accept', async () => {
  const run = () => ({ affects: [], cause: '😀'.repeat(600).slice(1), remedy: 'x'.repeat(600) });
  const m = monitored(...Array(20).fill({ run }), { run: () => BROKEN });
  await pass(6);
  expect(m.faults()).toHaveLength(16);
  expect(m.faults()[0]?.kind).toBe('k20');
  for (const { cause, remedy } of m.faults()) {
    expect(Math.max(cause.length, remedy.length)).toBeLessThanOrEqual(512);
    expect(cause.isWellFormed()).toBe(true);
  }
});

test('checks can be turned off, and a misspelt kind is named', () => {
  const all = [{ kind: 'clock' }, { kind: 'tunnel' }] as MachineCheck[];
  expect(chooseChecks(all, ['all'])).toEqual({ enabled: [], problems: [] });
  expect(chooseChecks(all, ['clock', 'tunel'])).toEqual({
    enabled: [{ kind: 'tunnel' }],
    problems: ['checks.disabled: this peer has no check tunel; it has clock, tunnel'],
  });
});

test('whatever a check finds, its fault is cleared at most 16 times in an hour', async () => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 1, max: 320 }), { minLength: 1, maxLength: 8 }), (healthySeconds) => {
      let state = UNCHECKED;
      let clears = 0;
      for (let second = 0, round = 0; second < 3600; round++) {
        const healthy = healthySeconds[round % healthySeconds.length] as number;
        for (let i = 0; i <= healthy && second < 3600; i++, second++) {
          const next = stepCheck(state, i === 0 ? BROKEN : 'healthy', monoMs(second * 1000), 0);
          if (state.fault && !next.fault) clears++;
          state = next;
        }
      }
      expect(clears).toBeLessThanOrEqual(16);
    }),
    { seed: 1, numRuns: 100 },
  );
});

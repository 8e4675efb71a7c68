import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { readStarvation } from '#adapters/host/starvation.ts';

type Files = Record<string, string>;

/** One directory stands for both the cgroup and the root. `after` is written during the sample. */
function read(before: Files, after: Files = {}) {
  const dir = mkdtempSync(join(tmpdir(), 'starvation-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const write = (files: Files): void => {
    for (const [name, text] of Object.entries(files)) {
      mkdirSync(dirname(join(dir, name)), { recursive: true });
      writeFileSync(join(dir, name), text);
    }
  };
  write(before);
  let now = 0;
  const wait = async (): Promise<void> => {
    now += 500;
    write(after);
  };
  return readStarvation([dir], dir, wait, () => now);
}

const pressure = (percent: number): string => `some avg10=${percent} avg60=0.00 avg300=0.00 total=1\n`;
const QUIET = { 'cpu.pressure': pressure(1.5), 'memory.pressure': pressure(0) };

test('a quiet replica is not sampled', async () => {
  expect(await read({ ...QUIET, 'memory.current': '1000', 'memory.max': 'max' })).toEqual({
    cpuWait: { percent: 1.5, windowMs: 10_000 },
    memoryWaitPercent: 0,
    everThrottledPercent: 0,
  });
});

test('cgroup v2', async () => {
  const counters = (n: number): Files => ({
    'cpu.stat': `usage_usec ${50_000 * n}\nnr_periods 10\nnr_throttled 5\nthrottled_usec ${450_000 * n}`,
    'memory.stat': `workingset_refault_anon ${10 * n}\nworkingset_refault_file ${700 * n}`,
    'proc/stat': `cpu  ${25 * n} 0 0 ${75 * n}`,
  });
  expect(
    await read({ ...QUIET, ...counters(1), 'memory.current': '95', 'memory.max': '100' }, counters(2)),
  ).toMatchObject({
    memoryUsedPercent: 95,
    everThrottledPercent: 50,
    sample: { ms: 500, throttledPercent: 90, usedCores: 0.1, machineCpuPercent: 25, refaults: 710 },
  });
});

test('cgroup v1 without pressure figures', async () => {
  const counters = (n: number): Files => ({
    'cpu.stat': `throttled_time ${100e6 * n}`,
    'proc/7/task/7/schedstat': `5 ${10e6 * n} 1`,
    'proc/7/task/8/schedstat': `5 ${300e6 * n} 1`,
  });
  const starvation = await read({ ...counters(1), 'cgroup.procs': '7' }, counters(2));
  expect(starvation).toEqual({
    cpuWait: { percent: 60, windowMs: 500 },
    everThrottledPercent: 0,
    sample: { ms: 500, throttledPercent: 20, usedCores: 0, machineCpuPercent: 0 },
  });
});

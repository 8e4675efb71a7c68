import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { PRESSURE_WINDOW_MS, type Starvation } from '#model/slowness.ts';
import { cgroupPids } from '../process/cgroup-fs.ts';
import { cgroupUsage } from '../process/replica-cgroup.ts';
import { cpuUsage, readCounters, readCpuTimes } from './cpu-memory.ts';
import { list, readText } from './sysfs.ts';

// Reads from a replica's cgroups, of version 1 or 2, whether it lacks CPU time or memory.

/** Five periods of a CPU quota. */
const SAMPLE_MS = 500;
/** Below this pressure, no sample is needed. */
const QUIET_PERCENT = 10;
const NEARLY_FULL_PERCENT = 90;
const MAX_THREADS = 256;

/** The first of these files that exists, if it holds a number. */
function numberIn(dirs: readonly string[], files: readonly string[], pattern = /^(\d+)$/): number | undefined {
  const texts = dirs.flatMap((dir) => files.flatMap((file) => readText(join(dir, file)) ?? []));
  const found = pattern.exec(texts[0] ?? '')?.[1];
  return found === undefined ? undefined : Number(found);
}

const countersIn = (dirs: readonly string[], file: string): Record<string, number | undefined> =>
  Object.assign({}, ...dirs.map((dir) => readCounters(join(dir, file))));

/** For kernels without pressure figures, such as that of Raspberry Pi OS: how long each thread has waited for a CPU, in ms. */
function threadWaits(dirs: readonly string[], root: string): Map<string, number> {
  const pids = [...new Set(dirs.flatMap(cgroupPids))].slice(0, MAX_THREADS);
  const threads = pids.flatMap((pid) => list(join(root, `proc/${pid}/task`)).map((id) => `proc/${pid}/task/${id}`));
  const waits = new Map<string, number>();
  for (const thread of threads.slice(0, MAX_THREADS)) {
    const [ranNs = 0, waitedNs = 0] =
      readText(join(root, thread, 'schedstat'))
        ?.split(' ')
        .map(Number) ?? [];
    if (ranNs > 0) waits.set(thread, waitedNs / 1e6);
  }
  return waits;
}

/** Takes half a second, unless the kernel's averages rule out a shortage. `root`: where /proc is found. */
export async function readStarvation(
  dirs: readonly string[],
  root = '/',
  wait: () => Promise<unknown> = () => delay(SAMPLE_MS),
  now = (): number => performance.now(),
): Promise<Starvation> {
  const pressureOf = (resource: string) => numberIn(dirs, [`${resource}.pressure`], /^some avg10=([\d.]+)/);
  const cpuPercent = pressureOf('cpu');
  const memoryWaitPercent = pressureOf('memory');
  const usedBytes = numberIn(dirs, ['memory.current', 'memory.usage_in_bytes']);
  const limitBytes = cgroupUsage(dirs).memoryLimitBytes;
  const memoryUsedPercent = usedBytes !== undefined && limitBytes ? (100 * usedBytes) / limitBytes : undefined;
  const { nr_throttled: throttled = 0, nr_periods: periods = 0 } = countersIn(dirs, 'cpu.stat');
  const averages: Starvation = {
    ...(cpuPercent !== undefined && { cpuWait: { percent: cpuPercent, windowMs: PRESSURE_WINDOW_MS } }),
    ...(memoryWaitPercent !== undefined && { memoryWaitPercent }),
    ...(memoryUsedPercent !== undefined && { memoryUsedPercent }),
    everThrottledPercent: (100 * throttled) / Math.max(1, periods),
  };
  const isQuiet = [cpuPercent, memoryWaitPercent].every((percent) => percent !== undefined && percent < QUIET_PERCENT);
  if (isQuiet && throttled === 0 && (memoryUsedPercent ?? 0) < NEARLY_FULL_PERCENT) return averages;

  const read = () => {
    const cpu = countersIn(dirs, 'cpu.stat');
    const memory = countersIn(dirs, 'memory.stat');
    const ofFiles = memory.workingset_refault_file ?? memory.workingset_refault;
    return {
      at: now(),
      throttledMs: (cpu.throttled_usec ?? (cpu.throttled_time ?? 0) / 1000) / 1000,
      cpuMs: cgroupUsage(dirs).cpuMs ?? 0,
      refaults: ofFiles === undefined ? undefined : ofFiles + (memory.workingset_refault_anon ?? 0),
      machine: readCpuTimes(root),
      threads: cpuPercent === undefined ? threadWaits(dirs, root) : new Map<string, number>(),
    };
  };
  const before = read();
  await wait();
  const after = read();
  const ms = after.at - before.at;
  const percentOf = (partMs: number): number => Math.min(100, Math.max(0, (100 * partMs) / ms));
  const waits = [...after.threads].map(([thread, waitedMs]) => waitedMs - (before.threads.get(thread) ?? waitedMs));
  return {
    ...averages,
    ...(waits.length > 0 && { cpuWait: { percent: percentOf(Math.max(...waits)), windowMs: ms } }),
    sample: {
      ms,
      throttledPercent: percentOf(after.throttledMs - before.throttledMs),
      usedCores: Math.max(0, after.cpuMs - before.cpuMs) / ms,
      machineCpuPercent: 100 * ((before.machine && after.machine && cpuUsage(before.machine, after.machine)) ?? 0),
      ...(after.refaults !== undefined && { refaults: Math.max(0, after.refaults - (before.refaults ?? 0)) }),
    },
  };
}

import { formatBytes } from '#model/human-units.ts';
import { PRESSURE_WINDOW_MS, type Starvation } from '#model/slowness.ts';
import { type Advice, BUSY_PERCENT, type Cause, type Limit, moveCommand, type Situation, span } from './situation.ts';

// A lack of CPU time or memory, because of the task's own limit or because of its machine.

/** The shares of the time from which waiting counts. */
const WAIT_PERCENT = { cpu: 20, memory: 10 };
const OFTEN_THROTTLED_PERCENT = 10;
const REFAULTS_PER_SECOND = 1000;
/** A move helps only to a machine that uses less. */
const ROOMY_PERCENT = 70;
/** The first of these multiples of a limit that fits is advised. */
const FACTORS = [2, 1.25];
const MIB = 1024 ** 2;

function raise({ spec, maySet }: Situation, limit: Limit): Advice {
  const isCpu = limit === 'cpus';
  const rounded = (value: number): number => (isCpu ? Math.ceil(value * 100) / 100 : Math.ceil(value / MIB) * MIB);
  const value = FACTORS.map((factor) => rounded(factor * spec[limit])).find((one) => one > 0 && maySet(limit, one));
  if (value === undefined)
    return {
      remedy: 'a higher limit helps, but does not fit on its machine or with the other limits in its definition',
    };
  const option = isCpu ? `--cpus ${value}` : `--memory ${value / MIB}m`;
  return { remedy: 'to raise the limit', next: `task-org update ${spec.name} ${option}` };
}

function leave(situation: Situation, usage: 'cpuPercent' | 'memoryPercent'): Advice {
  const roomy = situation.others.filter((one) => one[usage] < ROOMY_PERCENT).sort((a, b) => a[usage] - b[usage]);
  const next = moveCommand(situation, roomy);
  if (next !== undefined) return { remedy: 'to run it on a machine with more to spare', next };
  const stats = `task-org stats --filter node=${situation.machine.name}`;
  return { remedy: 'no machine with more to spare can take it; to find a task to stop or limit', next: stats };
}

const share = (percent: number, windowMs: number): string => `${Math.round(percent)} % of the last ${span(windowMs)}`;

export function lackOfCpu(situation: Situation, { cpuWait, everThrottledPercent, sample }: Starvation): Cause[] {
  const { spec, machine } = situation;
  if (sample === undefined) return [];
  const isThrottled = sample.throttledPercent >= WAIT_PERCENT.cpu;
  const wait = isThrottled ? { percent: sample.throttledPercent, windowMs: sample.ms } : cpuWait;
  if (wait === undefined || wait.percent < WAIT_PERCENT.cpu) return [];
  const figures = { node: machine.name, ...wait };
  const waited = `it waited for a CPU ${share(wait.percent, wait.windowMs)}`;
  // A whole number of cores is pinned, which throttles nothing.
  const usesAll = spec.cpus > 0 && 100 * sample.usedCores >= BUSY_PERCENT * spec.cpus;
  // The sample may fall between two bursts.
  const hasBursts = everThrottledPercent >= OFTEN_THROTTLED_PERCENT && sample.machineCpuPercent < BUSY_PERCENT;
  if (isThrottled || usesAll || hasBursts) {
    const explanation = `${waited}, because of its CPU limit${spec.cpus > 0 ? ` of ${spec.cpus}` : ''}`;
    return [{ kind: 'cpu-limit', ...figures, explanation, ...raise(situation, 'cpus') }];
  }
  const explanation = `${waited}; the CPUs of ${machine.name} are ${Math.round(sample.machineCpuPercent)} % busy now`;
  return [{ kind: 'machine-cpu', ...figures, explanation, ...leave(situation, 'cpuPercent') }];
}

export function lackOfMemory(situation: Situation, starvation: Starvation): Cause[] {
  const { spec, machine } = situation;
  const { memoryWaitPercent: percent = 0, memoryUsedPercent = 0, sample } = starvation;
  const { refaults: count = 0, ms = 1 } = sample ?? {};
  const isAtLimit = memoryUsedPercent >= BUSY_PERCENT;
  const hasWaited = percent >= WAIT_PERCENT.memory;
  // Pages that were evicted long ago are read again too, so that counts only while memory is short.
  const isThrashing =
    (1000 * count) / ms >= REFAULTS_PER_SECOND && (isAtLimit || machine.memoryPercent >= BUSY_PERCENT);
  if (!hasWaited && !isThrashing) return [];
  const figures = {
    node: machine.name,
    ...(hasWaited ? { percent, windowMs: PRESSURE_WINDOW_MS } : { count, windowMs: ms }),
  };
  const measured = hasWaited
    ? `it waited for memory ${share(percent, PRESSURE_WINDOW_MS)}`
    : `it had to read ${count} evicted pages again in the last ${span(ms)}`;
  if (isAtLimit) {
    const explanation = `${measured}, because of its memory limit of ${formatBytes(spec.memoryBytes)}`;
    return [{ kind: 'memory-limit', ...figures, explanation, ...raise(situation, 'memoryBytes') }];
  }
  const explanation = `${measured}; the memory of ${machine.name} is ${Math.round(machine.memoryPercent)} % in use now`;
  return [{ kind: 'machine-memory', ...figures, explanation, ...leave(situation, 'memoryPercent') }];
}

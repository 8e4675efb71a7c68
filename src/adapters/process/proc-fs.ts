import { list, readText } from '../host/sysfs.ts';

// Reads /proc (Linux). Everything answers undefined or empty where there is none. No heavy imports: boot loads this.

/** Kernel clock ticks per second as /proc shows them: USER_HZ, 100 on every architecture Node runs on. */
export const TICKS_PER_SECOND = 100;

export interface ProcStat {
  readonly pid: number;
  /** One letter; Z = zombie, X = dead. */
  readonly state: string;
  readonly ppid: number;
  readonly pgrp: number;
  readonly session: number;
  /** User and system time, ticks. */
  readonly cpuTicks: number;
  /** The same, of the children that it has waited for. */
  readonly reapedTicks: number;
  /** Field 22: ticks from boot to the start of the process. With the pid it names a process for good. */
  readonly startTicks: number;
  readonly rssPages: number;
}

export function readProcStat(pid: number): ProcStat | undefined {
  const text = readText(`/proc/${pid}/stat`);
  if (text === undefined) return undefined;
  // The command name may hold blanks and brackets: fields start behind the last bracket (field 3 first).
  const f = text.slice(text.lastIndexOf(')') + 2).split(' ');
  const n = (field: number): number => Number(f[field - 3] ?? 0);
  return {
    pid,
    state: f[0] ?? 'X',
    ppid: n(4),
    pgrp: n(5),
    session: n(6),
    cpuTicks: n(14) + n(15),
    reapedTicks: n(16) + n(17),
    startTicks: n(22),
    rssPages: n(24),
  };
}

/** Runs (not a zombie) and is the very process that started at `startTicks`. */
export function isSameProcess(pid: number, startTicks: number): boolean {
  const stat = readProcStat(pid);
  return stat !== undefined && stat.startTicks === startTicks && stat.state !== 'Z' && stat.state !== 'X';
}

/** Whether one of its threads runs or waits for a core. */
export const isRunnable = (pid: number): boolean =>
  list(`/proc/${pid}/task`).some((thread) => readProcStat(Number(thread))?.state === 'R');

/** A field of /proc/PID/status, such as `VmRSS`, as it is written there. */
export const readStatus = (pid: number | 'self', field: string): string | undefined =>
  new RegExp(`^${field}:\\s*(.*)$`, 'm').exec(readText(`/proc/${pid}/status`) ?? '')?.[1];

export const argumentsOf = (pid: number): string[] =>
  (readText(`/proc/${pid}/cmdline`, 'utf8') ?? '').split('\0').filter(Boolean);

export const listProcesses = (): ProcStat[] =>
  list('/proc').flatMap((name) => (/^[1-9]/.test(name) ? (readProcStat(Number(name)) ?? []) : []));

/** Changes with every boot of the kernel, so that pids of an earlier boot are not taken for today's. Empty = unknown. */
export const bootId = (): string => readText('/proc/sys/kernel/random/boot_id') ?? '';

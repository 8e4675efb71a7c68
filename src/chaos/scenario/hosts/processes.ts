import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { readText } from '../../../adapters/host/sysfs.ts';
import { pollUntil } from '../../../driver/retry.ts';
import type { InterfaceCounters } from './types.ts';
import { HostLabError } from './types.ts';

/** Every process of this machine, by pid. */
export function allPids(): number[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map(Number);
}

export function commandLine(pid: number): readonly string[] {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0');
  } catch {
    return [];
  }
}

export const commandName = (pid: number): string => readText(`/proc/${pid}/comm`, 'utf8') ?? '';

/** The one child of a process that has forked once (nsenter, unshare). */
export function onlyChild(pid: number): number | undefined {
  const first = Number(readText(`/proc/${pid}/task/${pid}/children`)?.split(' ')[0]);
  return first > 0 ? first : undefined;
}

/** Sends a signal; false when there is no such process any more. */
export function signalPid(pid: number, signal: NodeJS.Signals): boolean {
  try {
    process.kill(pid, signal);
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ESRCH') return false;
    throw error;
  }
}

/** Resolves when the process is gone and reaped. Linux has no wait for a stranger's child short of a pidfd, so /proc is asked. */
export async function untilGone(pid: number, timeoutMs = 20_000): Promise<void> {
  if (!(await pollUntil(() => !existsSync(`/proc/${pid}`), { everyMs: 2, timeoutMs })))
    throw new HostLabError('failed', `process ${pid} (${commandName(pid)}) does not die within ${timeoutMs} ms`);
}

/** Proportional and resident set of a process, bytes; zeros when it is gone. */
export function memoryOf(pid: number): { readonly pssBytes: number; readonly rssBytes: number } {
  const text = readText(`/proc/${pid}/smaps_rollup`) ?? '';
  const kib = (name: string): number => Number(new RegExp(`^${name}:\\s+(\\d+)`, 'm').exec(text)?.[1] ?? 0);
  return { pssBytes: kib('Pss') * 1024, rssBytes: kib('Rss') * 1024 };
}

export function trafficOf(pid: number): InterfaceCounters {
  const line = readFileSync(`/proc/${pid}/net/dev`, 'utf8')
    .split('\n')
    .find((one) => one.trim().startsWith('eth0:'));
  const numbers = (line ?? '').split(':')[1]?.trim().split(/\s+/).map(Number) ?? [];
  return { txBytes: numbers[8] ?? 0, txPackets: numbers[9] ?? 0 };
}

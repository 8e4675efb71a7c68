import * as fs from 'node:fs';
import { isSameProcess, readProcStat } from '../../adapters/process/proc-fs.ts';

type Stat = { readonly size: number; readonly mtimeMs: number };

/**
 * What the store asks of its machine, named as in `node:fs`. The simulator (`src/sim/chunks`) has one in memory, where the power can
 * go between any two calls, and another thread can come between them.
 */
export interface StoreHost {
  closeSync(fd: number): void;
  existsSync(path: string): boolean;
  fdatasyncSync(fd: number): void;
  fstatSync(fd: number): { readonly size: number };
  fsyncSync(fd: number): void;
  mkdirSync(path: string, options: { readonly recursive: true; readonly mode: number }): unknown;
  openSync(path: string, flags: string | number, mode?: number): number;
  readdirSync(path: string): string[];
  readFileSync(path: string): Buffer;
  readSync(fd: number, into: Uint8Array, offset: number, length: number, position: number): number;
  renameSync(from: string, to: string): void;
  rmSync(path: string, options?: { readonly force?: boolean; readonly recursive?: boolean }): void;
  statSync(path: string, options: { readonly throwIfNoEntry: false }): Stat | undefined;
  statfsSync(path: string): { readonly blocks: number; readonly bsize: number; readonly bavail: number };
  utimesSync(path: string, accessed: Date, modified: Date): void;
  writeFileSync(path: string, bytes: Uint8Array, options: { readonly flag: string; readonly mode: number }): void;
  writeSync(fd: number, bytes: Uint8Array, offset?: number, length?: number, position?: number): number;
  /** Time of day; and time since the machine started, the same for all threads, that no clock setting changes; ms. */
  wall(): number;
  mono(): number;
  /** Names this process for as long as the machine is up: number and start time. */
  life(): readonly [pid: number, startTicks: number];
  lives(pid: number, startTicks: number): boolean;
}

export const THIS_MACHINE: StoreHost = {
  ...fs,
  wall: () => Date.now(),
  mono: () => Number(process.hrtime.bigint()) / 1e6,
  life: () => [process.pid, readProcStat(process.pid)?.startTicks ?? 0],
  lives: (pid, startTicks) => {
    if (startTicks > 0) return isSameProcess(pid, startTicks);
    // No /proc here: a process of that number is taken for the same one.
    try {
      process.kill(pid, 0);
      return true;
    } catch (cause) {
      return (cause as NodeJS.ErrnoException).code === 'EPERM';
    }
  },
};

import { join } from 'node:path';
import { readText } from './sysfs.ts';

const BUSY_PERCENT = { cpu: 75, io: 30 } as const;

/** The share of the last ten seconds, in percent, in which some process waited. 0 where the kernel does not tell. */
function readPressure(resource: 'cpu' | 'io', root = '/'): number {
  return Number(/^some avg10=([\d.]+)/.exec(readText(join(root, 'proc/pressure', resource)) ?? '')?.[1] ?? 0);
}

/** For how long, since the machine booted, some process has waited for the resource. 0 where the kernel does not tell. */
export const readStalledMs = (resource: 'io' | 'memory', root: string): number =>
  Number(/^some .* total=(\d+)/.exec(readText(join(root, 'proc/pressure', resource)) ?? '')?.[1] ?? 0) / 1000;

export const isUnderPressure = (root = '/'): boolean =>
  readPressure('cpu', root) >= BUSY_PERCENT.cpu || readPressure('io', root) >= BUSY_PERCENT.io;

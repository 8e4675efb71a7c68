import { join } from 'node:path';
import { readText } from './sysfs.ts';

/** The share of the last ten seconds, in percent, in which some process waited. 0 where the kernel does not tell. */
export function readPressure(resource: 'cpu' | 'io', root = '/'): number {
  return Number(/^some avg10=([\d.]+)/.exec(readText(join(root, 'proc/pressure', resource)) ?? '')?.[1] ?? 0);
}

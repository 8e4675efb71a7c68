import { join } from 'node:path';
import { list, readNumber, readText } from './sysfs.ts';

/** Jiffies since the machine started. */
export interface CpuTimes {
  readonly busy: number;
  readonly total: number;
}

/** First line of /proc/stat (proc(5)): user nice system idle iowait irq softirq steal; guest time is within user's. */
export function readCpuTimes(root: string): CpuTimes | undefined {
  const line = readText(join(root, 'proc/stat'))?.split('\n')[0];
  if (line === undefined || !line.startsWith('cpu ')) return undefined;
  const [user = 0, nice = 0, system = 0, idle = 0, iowait = 0, irq = 0, softirq = 0, steal = 0] = line
    .trim()
    .split(/\s+/)
    .slice(1)
    .map(Number);
  const busy = user + nice + system + irq + softirq + steal;
  return { busy, total: busy + idle + iowait };
}

/** Share of all cores in use between two readings, 0..1; undefined when no time went by. */
export function cpuUsage(before: CpuTimes, after: CpuTimes): number | undefined {
  const total = after.total - before.total;
  if (total <= 0) return undefined;
  return Math.min(1, Math.max(0, (after.busy - before.busy) / total));
}

export interface Memory {
  readonly totalBytes: number;
  readonly usedBytes: number;
}

/** Used = total - MemAvailable: what new work could not have. */
export function readMemory(root: string): Memory | undefined {
  const text = readText(join(root, 'proc/meminfo'));
  const field = (name: string): number =>
    Number(new RegExp(`^${name}:\\s+(\\d+)`, 'm').exec(text ?? '')?.[1] ?? Number.NaN) * 1024;
  const totalBytes = field('MemTotal');
  const available = field('MemAvailable');
  if (Number.isNaN(totalBytes)) return undefined;
  return { totalBytes, usedBytes: totalBytes - (Number.isNaN(available) ? field('MemFree') : available) };
}

const UNRECLAIMABLE = ['active_anon', 'inactive_anon', 'unevictable'];

/** From a cgroup's `memory.stat`: anonymous, shared and locked memory. In version 1, the `total_` fields include its children. */
export function unreclaimableOf(stat: Readonly<Record<string, number | undefined>>): number | undefined {
  const parts = UNRECLAIMABLE.flatMap((name) => stat[`total_${name}`] ?? stat[name] ?? []);
  return parts.length === 0 ? undefined : parts.reduce((sum, part) => sum + part, 0);
}

/** Of a file with a name and a number in each line. */
export const readCounters = (path: string): Record<string, number> =>
  Object.fromEntries(
    [...(readText(path) ?? '').matchAll(/^([^\s:]+):?\s+(\d+)/gm)].map(([, name, n]) => [name, Number(n)]),
  );

/** Of the machine, or of the cgroup that limits this process. Unlike `readMemory`, it counts no cache as used, such as that of ZFS. */
export function readMemoryUse(root = '/'): { totalBytes: number; unreclaimableBytes: number; freeSwapBytes: number } {
  const info = readCounters(join(root, 'proc/meminfo'));
  const bytesOf = (...names: string[]): number => names.reduce((sum, name) => sum + 1024 * (info[name] ?? 0), 0);
  const { memoryBytes, memoryDir } = readCgroupLimits(root);
  const ofGroup =
    memoryDir && memoryBytes < bytesOf('MemTotal')
      ? unreclaimableOf(readCounters(join(memoryDir, 'memory.stat')))
      : undefined;
  // lxcfs gives a container its own figures, but passes the host's through for the kernel's tables and huge pages.
  const isOfContainer = /^\S+ \/proc\/meminfo fuse/m.test(readText(join(root, 'proc/self/mounts')) ?? '');
  const zram = isOfContainer ? { usedBytes: 0, freeSwapBytes: 0 } : readZram(root);
  const ofKernel = isOfContainer ? 0 : bytesOf('PageTables', 'Hugetlb') + zram.usedBytes;
  return {
    totalBytes: Math.min(memoryBytes, bytesOf('MemTotal')),
    unreclaimableBytes: ofGroup ?? bytesOf('Active(anon)', 'Inactive(anon)', 'Unevictable', 'SUnreclaim') + ofKernel,
    freeSwapBytes: Math.max(0, bytesOf('SwapFree') - zram.freeSwapBytes),
  };
}

/** Swap on zram keeps its pages in RAM: what it holds is memory in use, and what it has free is no further room. */
function readZram(root: string): { usedBytes: number; freeSwapBytes: number } {
  const total = { usedBytes: 0, freeSwapBytes: 0 };
  const swaps = readText(join(root, 'proc/swaps')) ?? '';
  for (const [, device = '', sizeKib, usedKib] of swaps.matchAll(/^(?:\/dev)?\/(zram\d+)\s+\S+\s+(\d+)\s+(\d+)/gm)) {
    const [_original, _compressed, inRam = 0] =
      readText(join(root, 'sys/block', device, 'mm_stat'))?.match(/\d+/g) ?? [];
    total.usedBytes += Number(inRam);
    total.freeSwapBytes += 1024 * (Number(sizeKib) - Number(usedKib));
  }
  return total;
}

/** MHz of the fastest core now; null where the machine does not tell. */
export function readFrequencyMHz(root: string): number | null {
  const scaled = readNumber(join(root, 'sys/devices/system/cpu/cpu0/cpufreq/scaling_cur_freq'));
  if (scaled !== undefined) return Math.round(scaled / 1000);
  // Long on many cores, so only where there is nothing else.
  const text = readText(join(root, 'proc/cpuinfo')) ?? '';
  const all = [...text.matchAll(/^cpu MHz\s*:\s*([\d.]+)/gm)].map((m) => Number(m[1]));
  return all.length > 0 ? Math.round(Math.max(...all)) : null;
}

export interface CgroupLimits {
  readonly memoryBytes: number;
  readonly memoryUsedBytes: number | undefined;
  /** The cgroup whose limit sets `memoryBytes`. */
  readonly memoryDir?: string;
  readonly cpus: number;
  /** The cgroup whose quota sets `cpus`. */
  readonly quotaDir?: string;
}

/** Limits of the cgroups that this process stands in, v1 or v2; Infinity = none. A limit of a parent binds as well. */
export function readCgroupLimits(root: string): CgroupLimits {
  const groups = new Map<string, string>();
  for (const line of (readText(join(root, 'proc/self/cgroup')) ?? '').split('\n')) {
    const [id, names, ...path] = line.split(':');
    for (const name of id === '0' ? ['v2'] : (names ?? '').split(',')) groups.set(name, path.join(':'));
  }
  const base = join(root, 'sys/fs/cgroup');
  const v2 = list(base).includes('cgroup.controllers') ? base : join(base, 'unified');
  let memoryBytes = Number.POSITIVE_INFINITY;
  let memoryUsedBytes: number | undefined;
  let cpus = Number.POSITIVE_INFINITY;
  let quotaDir: string | undefined;
  let memoryDir: string | undefined;
  const lowerCpus = (dir: string, quota = 0, period = 0): void => {
    if (quota > 0 && period > 0 && quota / period < cpus) [cpus, quotaDir] = [quota / period, dir];
  };
  const lower = (dir: string, limitFile: string, usageFile: string): void => {
    const limit = readNumber(join(dir, limitFile));
    if (limit === undefined || limit <= 0 || limit >= memoryBytes) return;
    [memoryBytes, memoryUsedBytes, memoryDir] = [limit, readNumber(join(dir, usageFile)), dir];
  };
  for (const dir of ancestors(v2, groups.get('v2'))) {
    lower(dir, 'memory.max', 'memory.current');
    const [quota, period] = (readText(join(dir, 'cpu.max')) ?? '').split(' ').map(Number);
    lowerCpus(dir, quota, period);
  }
  for (const dir of ancestors(join(base, 'memory'), groups.get('memory'))) {
    lower(dir, 'memory.limit_in_bytes', 'memory.usage_in_bytes');
  }
  for (const dir of ancestors(join(base, 'cpu'), groups.get('cpu'))) {
    lowerCpus(dir, readNumber(join(dir, 'cpu.cfs_quota_us')), readNumber(join(dir, 'cpu.cfs_period_us')));
  }
  return {
    memoryBytes,
    memoryUsedBytes,
    cpus,
    ...(quotaDir !== undefined && { quotaDir }),
    ...(memoryDir !== undefined && { memoryDir }),
  };
}

/** A group's directory and those above it, as far as this mount shows them; the mount itself last. */
function ancestors(mount: string, group: string | undefined): string[] {
  const parts = (group ?? '/').split('/').filter((p) => p !== '' && p !== '..');
  return Array.from({ length: parts.length + 1 }, (_, i) => join(mount, ...parts.slice(0, parts.length - i)));
}

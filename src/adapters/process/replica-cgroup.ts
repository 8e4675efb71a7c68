import { closeSync, existsSync, mkdirSync, openSync, readdirSync, rmdirSync, write, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { promisify } from 'node:util';
import { readText, writeText } from '../host/sysfs.ts';
import { type CgroupMount, cgroupMounts, cgroupsOf, cgroupTree, directoryOf } from './cgroup-fs.ts';

// A cgroup per process replica, v1 or v2, beside the agent's own group: not below it, since a service manager that stops the
// agent kills everything below its group, and replicas outlive agents.

const CPU_PERIOD_US = 100_000;
const V1_WANTED = ['freezer', 'pids', 'memory', 'cpu', 'cpuacct', 'cpuset'];
const V2_WANTED = ['cpuset', 'cpu', 'memory', 'pids'];
/** Limit on a replica's processes and threads: more than programs need, too few to bring the machine down. */
const PIDS_MAX = 8192;
const REMOVE_TRIES = 40;
const REMOVE_PAUSE_MS = 5;
/** How long the parent groups count as set up, so that a burst of starts does not repeat that. */
const PARENTS_VALID_MS = 1000;

export interface CgroupLimits {
  /** Cores, 0 = no limit. */
  readonly cpus: number;
  /** Cores to pin to, `0,2`; undefined = any. */
  readonly pins: string | undefined;
  /** Bytes, 0 = no limit. */
  readonly memoryBytes: number;
}

export interface ReplicaCgroup {
  /** Every directory made for the replica, over all hierarchies. */
  readonly dirs: readonly string[];
  /** Those that boot kills by: v2 first, then the freezer. */
  readonly killPaths: readonly string[];
  /** Limits asked for that the kernel did not take, in words. */
  readonly unmet: readonly string[];
}

interface Group {
  readonly mount: CgroupMount;
  readonly dir: string;
}

let prepared: { readonly parent: string; readonly groups: readonly Group[]; readonly until: number } | undefined;

/** Makes the group `PARENT` in every hierarchy worth one. */
function prepareParents(parent: string): readonly Group[] {
  const now = performance.now();
  if (prepared?.parent === parent && now < prepared.until && prepared.groups.every(({ dir }) => existsSync(dir)))
    return prepared.groups;
  const groups: Group[] = [];
  for (const { mount, dir } of parentGroups(parent)) {
    if (mount.v2) delegate(dirname(dir));
    if (!makeGroup({ mount, dir })) continue;
    if (mount.v2) delegate(dir);
    if (mount.controllers.includes('cpuset')) {
      inheritCpuset(dir);
      // The kernel then copies the cores and memory nodes to each new group.
      writeText(join(dir, 'cgroup.clone_children'), '1');
    }
    groups.push({ mount, dir });
  }
  prepared = { parent, groups, until: now + PARENTS_VALID_MS };
  return groups;
}

/** False if this hierarchy does not allow it; the others may. */
function makeGroup({ dir }: Group): boolean {
  try {
    mkdirSync(dir, { recursive: true });
    return true;
  } catch {
    return false;
  }
}

/**
 * Makes the group `PARENT/NAME` in every hierarchy worth one. Undefined where no group can be killed as a whole (not
 * allowed, or no cgroups): then the process group is all there is.
 */
export function createReplicaCgroup(parent: string, name: string, limits: CgroupLimits): ReplicaCgroup | undefined {
  const made = prepareParents(parent)
    .map(({ mount, dir }) => ({ mount, dir: join(dir, name) }))
    .filter(makeGroup);
  const killers = made.filter(({ mount, dir }) =>
    mount.v2 ? existsSync(join(dir, 'cgroup.kill')) : mount.controllers.includes('freezer'),
  );
  const dirs = made.map((m) => m.dir);
  if (killers.length === 0) {
    for (const dir of dirs) rmdirQuietly(dir);
    return undefined;
  }
  const killPaths = [...killers].sort((a, b) => Number(b.mount.v2) - Number(a.mount.v2)).map((m) => m.dir);
  // Looking for a file in a hierarchy that lacks it costs nearly as much as writing it.
  const dirsOf = (controller: string): string[] =>
    made.filter(({ mount }) => mount.v2 || mount.controllers.includes(controller)).map((m) => m.dir);
  return { dirs, killPaths, unmet: applyLimits(dirsOf, limits) };
}

/**
 * Moves the process into the group, in every hierarchy. Throws where the kernel refuses. The first move is not on the event
 * loop's thread: after a pause it waits for a grace period of the kernel's RCU, 15 ms and more, which those that follow it do not.
 */
export async function enterCgroup(dirs: readonly string[], pid: number): Promise<void> {
  const [first, ...others] = dirs.map((dir) => join(dir, 'cgroup.procs'));
  if (first === undefined) return;
  const fd = openSync(first, 'w');
  await promisify(write)(fd, String(pid)).finally(() => closeSync(fd));
  for (const file of others) writeFileSync(file, String(pid));
}

/** Removes the group; its processes must be dead. A busy one is tried again for 200 ms, then left to the next call. */
export async function removeCgroup(dirs: readonly string[]): Promise<void> {
  for (const dir of dirs) {
    for (let i = 0; i < REMOVE_TRIES; i++) {
      if (rmdirQuietly(dir) || removeCgroupTree(dir)) break;
      await delay(REMOVE_PAUSE_MS);
    }
  }
}

/** Whether the kernel killed a process of the group for want of memory. */
export function wasOomKilled(dirs: readonly string[]): boolean {
  return dirs.some((dir) => {
    const text = read(dir, 'memory.events') ?? read(dir, 'memory.oom_control') ?? '';
    return Number(/^oom_kill (\d+)$/m.exec(text)?.[1] ?? 0) > 0;
  });
}

/** CPU time (ms), memory in use without inactive file cache (bytes) and its limit; undefined where no controller tells. */
export function cgroupUsage(dirs: readonly string[]): {
  readonly cpuMs: number | undefined;
  readonly memoryBytes: number | undefined;
  readonly memoryLimitBytes: number | undefined;
} {
  let cpuMs: number | undefined;
  let memoryBytes: number | undefined;
  let memoryLimitBytes: number | undefined;
  for (const dir of dirs) {
    const v1Cpu = read(dir, 'cpuacct.usage');
    const v2Cpu = /^usage_usec (\d+)/m.exec(read(dir, 'cpu.stat') ?? '')?.[1];
    if (v1Cpu !== undefined) cpuMs = Number(v1Cpu) / 1e6;
    else if (v2Cpu !== undefined && cpuMs === undefined) cpuMs = Number(v2Cpu) / 1e3;
    const used = read(dir, 'memory.usage_in_bytes') ?? read(dir, 'memory.current');
    if (used === undefined) continue;
    const cache = /^(?:total_)?inactive_file (\d+)$/m.exec(read(dir, 'memory.stat') ?? '')?.[1];
    memoryBytes = Math.max(0, Number(used) - Number(cache ?? 0));
    const limit = Number(read(dir, 'memory.limit_in_bytes') ?? read(dir, 'memory.max') ?? Number.NaN);
    if (Number.isSafeInteger(limit)) memoryLimitBytes = limit;
  }
  return { cpuMs, memoryBytes, memoryLimitBytes };
}

/** Changes the limits of a group in use, and returns those that the kernel did not take. */
export function changeLimits(dirs: readonly string[], limits: CgroupLimits, allCores: string): string[] {
  for (const dir of dirs) {
    // v1 refuses a memory limit above the one for memory plus swap.
    if (limits.memoryBytes > 0) writeText(join(dir, 'memory.memsw.limit_in_bytes'), String(limits.memoryBytes));
    if (limits.cpus === 0) continue;
    if (limits.pins === undefined) writeText(join(dir, 'cpuset.cpus'), allCores);
    else if (!writeText(join(dir, 'cpu.cfs_quota_us'), '-1')) writeText(join(dir, 'cpu.max'), 'max');
  }
  return applyLimits(() => dirs, limits);
}

function applyLimits(dirsOf: (controller: string) => readonly string[], limits: CgroupLimits): string[] {
  const unmet: string[] = [];
  const put = (file: string, value: string): boolean =>
    dirsOf(file.slice(0, file.indexOf('.'))).some(
      (dir) => existsSync(join(dir, file)) && writeText(join(dir, file), value),
    );
  put('pids.max', String(PIDS_MAX));
  if (limits.memoryBytes > 0) {
    const bytes = String(limits.memoryBytes);
    if (!put('memory.limit_in_bytes', bytes) && !put('memory.max', bytes)) unmet.push('memory');
    // Swap would turn the limit into slowness; where swap is not accounted these files are missing.
    if (!put('memory.memsw.limit_in_bytes', bytes)) put('memory.swap.max', '0');
  }
  if (limits.cpus > 0 && !(limits.pins !== undefined && put('cpuset.cpus', limits.pins))) {
    const quota = String(Math.max(1000, Math.round(limits.cpus * CPU_PERIOD_US)));
    const v1 = put('cpu.cfs_period_us', String(CPU_PERIOD_US)) && put('cpu.cfs_quota_us', quota);
    if (!v1 && !put('cpu.max', `${quota} ${CPU_PERIOD_US}`)) unmet.push('cpus');
  }
  return unmet;
}

/** v2: hands the controllers down. Refused where the group holds processes itself: then limits are unmet, killing works. */
function delegate(dir: string): void {
  const available = (read(dir, 'cgroup.controllers') ?? '').split(' ');
  for (const c of V2_WANTED) if (available.includes(c)) writeText(join(dir, 'cgroup.subtree_control'), `+${c}`);
}

/** v1 cpusets start empty, and a process cannot enter an empty one. */
export function inheritCpuset(dir: string): void {
  for (const file of ['cpuset.cpus', 'cpuset.mems'])
    if ((read(dir, file) ?? '') === '') writeText(join(dir, file), read(dirname(dir), file) ?? '');
}

const read = (dir: string, file: string): string | undefined => readText(join(dir, file));

/** False if a group is still in use. */
export const removeCgroupTree = (dir: string): boolean => cgroupTree(dir).reverse().every(rmdirQuietly);

/** False if the group has a process or a subgroup. */
export function rmdirQuietly(dir: string): boolean {
  try {
    rmdirSync(dir);
    return true;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ENOENT';
  }
}

/** Removes the parent group if it is empty; the next replica creates it again. */
export function removeParentCgroup(parent: string): void {
  for (const { dir } of parentGroups(parent)) rmdirQuietly(dir);
}

const plain = (text: string): string => text.replace(/[^A-Za-z0-9]/g, '');

/** The group above those of one peer's replicas. */
export const parentCgroupName = (clusterId: string, nodeId: string): string =>
  `taskorg-${plain(clusterId).slice(0, 8)}-${plain(nodeId).slice(-8)}`;

/** Removes the empty groups of a cluster whose peers this process started and killed. A killed peer leaves them behind. */
export async function removeClusterCgroups(clusterId: string): Promise<void> {
  for (const [name, dirs] of replicaCgroups(''))
    if (name.startsWith(parentCgroupName(clusterId, ''))) await removeCgroup(dirs);
}

/** Where the group `PARENT` belongs in each hierarchy, whether or not it exists. */
function parentGroups(parent: string): Group[] {
  const own = cgroupsOf('self');
  return cgroupMounts().flatMap((mount) => {
    // The list of a v1 mount begins with options such as `rw`.
    const ours = own?.get(mount.v2 ? 'v2' : (mount.controllers.find((c) => V1_WANTED.includes(c)) ?? ''));
    const dir = ours === undefined ? undefined : directoryOf(mount, join(dirname(ours), parent));
    return dir === undefined ? [] : [{ mount, dir }];
  });
}

/** The replica cgroups below our parent group, by name. Finds those that have no record any more. */
export function replicaCgroups(parent: string): Map<string, string[]> {
  const found = new Map<string, string[]>();
  for (const { dir: base } of parentGroups(parent)) {
    if (!existsSync(base)) continue;
    for (const entry of readdirSync(base, { withFileTypes: true }))
      if (entry.isDirectory()) found.set(entry.name, [...(found.get(entry.name) ?? []), join(base, entry.name)]);
  }
  return found;
}

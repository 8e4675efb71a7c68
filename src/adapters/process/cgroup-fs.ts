import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { type MountEntry, readMounts } from '../host/mounts.ts';
import { readText } from '../host/sysfs.ts';

// Where cgroup hierarchies are mounted and which processes stand in them. No heavy imports: boot loads this.

export interface CgroupMount {
  /** `v2`, or the options of a v1 mount, which include its controllers, e.g. `['rw', 'freezer']`. */
  readonly controllers: readonly string[];
  readonly v2: boolean;
  readonly dir: string;
  /** The part of the hierarchy that stands at `dir`: `/`, or the container's own group in a cgroup namespace. */
  readonly root: string;
}

/** The cgroup mounts of this process. Empty if the mount table cannot be read: the supervisor calls this while it fences tasks. */
export function cgroupMounts(): CgroupMount[] {
  let table: readonly MountEntry[];
  try {
    table = readMounts();
  } catch {
    return [];
  }
  // A later mount hides an earlier one at the same place.
  const mounts = new Map<string, CgroupMount>();
  for (const { type, options, point, root } of table) {
    if (type !== 'cgroup' && type !== 'cgroup2') continue;
    const v2 = type === 'cgroup2';
    const controllers = v2 ? ['v2'] : options.map((option) => option.replace('name=', ''));
    mounts.set(point, { controllers, v2, dir: point, root });
  }
  return [...mounts.values()];
}

/** Group of a process in each hierarchy: `v2` or v1 controller -> path inside the hierarchy. Undefined when it is gone. */
export function cgroupsOf(pid: number | 'self'): Map<string, string> | undefined {
  const text = readText(`/proc/${pid}/cgroup`, 'utf8');
  if (text === undefined) return undefined;
  const groups = new Map<string, string>();
  for (const line of text.split('\n')) {
    const [id, names, ...rest] = line.split(':');
    const path = rest.join(':');
    if (id === '0') groups.set('v2', path);
    else for (const name of (names ?? '').split(',')) groups.set(name.replace('name=', ''), path);
  }
  return groups;
}

/** Absolute directory of a group, or undefined when this mount does not show it. */
export function directoryOf(mount: CgroupMount, group: string): string | undefined {
  if (mount.root === '/') return join(mount.dir, group);
  return group === mount.root || group.startsWith(`${mount.root}/`)
    ? join(mount.dir, group.slice(mount.root.length))
    : undefined;
}

/** The directory and all below it, parents first. Empty when it is gone. */
export function cgroupTree(dir: string): string[] {
  let names: { name: string; isDirectory(): boolean }[];
  try {
    names = readdirSync(dir, { withFileTypes: true });
  } catch {
    return [];
  }
  return [dir, ...names.filter((n) => n.isDirectory()).flatMap((n) => cgroupTree(join(dir, n.name)))];
}

/** Processes in the directory and below it. 0 stands for one that belongs to a pid namespace we do not see. */
export function cgroupPids(dir: string): number[] {
  // Unreadable if it was removed meanwhile, or is a threaded v2 group, whose processes its parent lists.
  const lines = cgroupTree(dir).flatMap((each) => readText(join(each, 'cgroup.procs'))?.split('\n') ?? []);
  return lines.filter((line) => line !== '').map(Number);
}

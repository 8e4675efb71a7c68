import { type CgroupMount, cgroupMounts, cgroupsOf, directoryOf } from './cgroup-fs.ts';

/**
 * The cgroup around process `pid` whose name contains `name`, such as a container's id, in each hierarchy that shows it. The process
 * may be in a group below that one. Empty if `pid` is from another PID namespace or kernel, where it names another process.
 */
export function enclosingCgroups(pid: number, name: string): { readonly mount: CgroupMount; readonly dir: string }[] {
  const groups = cgroupsOf(pid);
  return cgroupMounts().flatMap((mount) => {
    const parts = groups?.get(mount.controllers.find((one) => groups.has(one)) ?? '')?.split('/') ?? [];
    const depth = parts.findIndex((part) => part.includes(name)) + 1;
    const dir = depth > 0 ? directoryOf(mount, parts.slice(0, depth).join('/')) : undefined;
    return dir === undefined ? [] : { mount, dir };
  });
}

import { readlinkSync, statSync } from 'node:fs';
import { basename } from 'node:path';
import { bootId, readProcStat } from '#adapters/process/proc-fs.ts';
import type { DataPart } from '#model/backups.ts';
import { closingFd } from './closing.ts';
import type { Mounts } from './scan-cache.ts';
import { byteString, type FileStat, MINORS, openDirectory, statAt, uniqueMountId } from './system-calls.ts';

/**
 * Identifies the mount that holds a directory. File times prove that content is unchanged only within one mount: a crash or a lost
 * disk may keep a file's new times without its content, or the reverse. Undefined if the directory does not exist.
 */
export function mountIdentity(path: string): string | undefined {
  const fd = openDirectory(undefined, byteString(path));
  if (fd === undefined) return undefined;
  return closingFd(fd, () => {
    // Before Linux 6.8 mount ids are reused, so a cache is trusted only by the process that wrote it.
    const mount =
      uniqueMountId(fd) ?? `process ${process.pid} ${readProcStat(process.pid)?.startTicks} ${deviceIdentity(fd)}`;
    return `${bootId()} ${mount}`;
  });
}

/** A replicated volume is mounted again within one process, often on the same device. ext4 then gets a new directory in sysfs. */
function deviceIdentity(fd: number): string {
  const { device } = statAt(fd, '') as FileStat;
  try {
    const name = basename(readlinkSync(`/sys/dev/block/${Math.floor(device / MINORS)}:${device % MINORS}`));
    return `${device} ${statSync(`/sys/fs/ext4/${name}`).ino}`;
  } catch {
    return String(device); // It is another file system.
  }
}

export const mountsOf = (parts: readonly DataPart[]): Mounts =>
  new Map(parts.map(({ name, path }) => [name, mountIdentity(path)]));

export function directoryAt(path: string): FileStat | undefined {
  const fd = openDirectory(undefined, byteString(path));
  return fd === undefined ? undefined : closingFd(fd, () => statAt(fd, ''));
}

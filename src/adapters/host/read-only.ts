import { constants } from 'node:fs';
import { access, stat } from 'node:fs/promises';
import { type MountEntry, readMounts } from './mounts.ts';

const STOPPED_OPTIONS = ['emergency_ro', 'shutdown'];

/** Whether the file system of `dir` refuses all writes. Writes nothing itself, so that an idle disk stays idle. */
export async function isReadOnly(dir: string): Promise<boolean> {
  const code = await access(dir, constants.W_OK).catch((error: NodeJS.ErrnoException) => error.code);
  // XFS answers EIO after a shutdown.
  if (code === 'EROFS' || code === 'EIO') return true;
  if (code !== undefined) return false;
  const { dev } = await stat(dir, { bigint: true });
  const device = `${(dev >> 8n) & 0xfffn}:${(dev & 0xffn) | ((dev >> 12n) & 0xfff00n)}`;
  return isStoppedByErrors(readMounts(), device);
}

/** Newer kernels leave a failed ext4 mounted `rw`, and show its state only among the options. `device` is `MAJOR:MINOR`. */
export const isStoppedByErrors = (mounts: readonly MountEntry[], device: string): boolean =>
  mounts.some((mount) => mount.device === device && mount.options.some((option) => STOPPED_OPTIONS.includes(option)));

import { constants } from 'node:fs';
import { access, readFile, stat } from 'node:fs/promises';

/** Whether the file system of `dir` refuses all writes. Writes nothing itself, so that an idle disk stays idle. */
export async function isReadOnly(dir: string): Promise<boolean> {
  const code = await access(dir, constants.W_OK).catch((error: NodeJS.ErrnoException) => error.code);
  // XFS answers EIO after a shutdown.
  if (code === 'EROFS' || code === 'EIO') return true;
  if (code !== undefined) return false;
  const { dev } = await stat(dir, { bigint: true });
  const device = `${(dev >> 8n) & 0xfffn}:${(dev & 0xffn) | ((dev >> 12n) & 0xfff00n)}`;
  return isStoppedByErrors(await readFile('/proc/self/mountinfo', 'latin1').catch(() => ''), device);
}

/** Newer kernels leave a failed ext4 mounted `rw`, and show its state only among the options. `device` is `MAJOR:MINOR`. */
export const isStoppedByErrors = (mountinfo: string, device: string): boolean =>
  mountinfo.split('\n').some((line) => line.split(' ', 3)[2] === device && /,(emergency_ro|shutdown)(,|$)/.test(line));

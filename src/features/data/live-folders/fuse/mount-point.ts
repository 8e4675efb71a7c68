import { constants, fchmodSync, openSync, readdirSync, readlinkSync } from 'node:fs';
import { createRequire } from 'node:module';
import { getSystemErrorName } from 'node:util';
import { LIVE_FOLDER_TYPE, liveMounts } from '#adapters/host/mounts.ts';
import { hasErrno } from '#model/errors.ts';
import type { Folder } from '../model.ts';
import { closing, pathOf } from './nodes.ts';

// The directory below a live folder is empty, has mode 0 and is immutable. So while nothing is mounted, not even root can write there.

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
const libc = koffi.load(null);
const mount = libc.func('int mount(str, str, str, unsigned long, str)');
const umount2 = libc.func('int umount2(str, int)');
const ioctl = libc.func('int ioctl(int, unsigned long, void *)');
export const pageBytes: () => number = libc.func('int getpagesize()');

const MS_NOSUID_NODEV_NOSYMFOLLOW = 2 | 4 | 256;
const MNT_DETACH_NOFOLLOW = 2 | 8;
const LONG_SIZE = koffi.sizeof('long') << 16;
const [FS_IOC_GETFLAGS, FS_IOC_SETFLAGS] = [0x8000_6601 + LONG_SIZE, 0x4000_6602 + LONG_SIZE];
const FS_IMMUTABLE_FL = 0x10;

function check(result: number, problem: string): void {
  if (result < 0) throw new Error(`${problem} (${getSystemErrorName(-koffi.errno())})`);
}

function setImmutable(fd: number, isImmutable: boolean): void {
  const problem = 'its file system cannot make it immutable, which keeps writes out while it is not mounted';
  const flags = Buffer.alloc(8);
  check(ioctl(fd, FS_IOC_GETFLAGS, flags), problem);
  flags.writeInt32LE((flags.readInt32LE() & ~FS_IMMUTABLE_FL) | (isImmutable ? FS_IMMUTABLE_FL : 0));
  check(ioctl(fd, FS_IOC_SETFLAGS, flags), problem);
}

/** Unmounts the directory and opens it for `work`. Refuses symbolic links, since another user may own and replace a parent. */
function withUnmounted(directory: string, work: (fd: number) => void): void {
  for (const path of liveMounts())
    if (path === directory) check(umount2(path, MNT_DETACH_NOFOLLOW), 'cannot unmount it');
  closing(openSync(directory, constants.O_DIRECTORY | constants.O_NOFOLLOW), (fd) => {
    if (readlinkSync(pathOf(fd)) !== directory) throw new Error('its path now leads through a symbolic link');
    work(fd);
  });
}

export function mountLocked({ directory, access }: Folder, fuseFd: number): void {
  withUnmounted(directory, (fd) => {
    try {
      fchmodSync(fd, 0);
    } catch (error) {
      // EPERM means that the directory is immutable already.
      if (!hasErrno(error, 'EPERM')) throw error;
    }
    setImmutable(fd, true);
    if (readdirSync(pathOf(fd)).length > 0) throw new Error('it has files of its own, which a mount would hide');
    const options = `fd=${fuseFd},rootmode=40000,user_id=${access.uid},group_id=${access.gid},allow_other,default_permissions`;
    check(
      mount('task-org', `${pathOf(fd)}`, LIVE_FOLDER_TYPE, MS_NOSUID_NODEV_NOSYMFOLLOW, options),
      'cannot mount it',
    );
  });
}

/** Turns a live folder back into an ordinary directory. A missing directory is not an error. */
export function release({ directory, access }: Folder): void {
  try {
    withUnmounted(directory, (fd) => {
      try {
        fchmodSync(fd, access.mode);
      } catch {
        setImmutable(fd, false);
        fchmodSync(fd, access.mode);
      }
    });
  } catch (error) {
    if (!hasErrno(error, 'ENOENT', 'ENOTDIR')) throw error;
  }
}

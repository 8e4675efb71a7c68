import { hash } from 'node:crypto';
import { constants, fchmodSync, fsyncSync, openSync, readdirSync, readlinkSync } from 'node:fs';
import { LIVE_FOLDER_TYPE, liveMounts } from '#adapters/host/mounts.ts';
import { hasErrno } from '#model/errors.ts';
import type { Folder } from '../model.ts';
import { check, ioctl, LONG_BYTES, MNT_DETACH_NOFOLLOW, MS, mount, umount2 } from './libc.ts';
import { closing, pathOf } from './nodes.ts';
import { giveBack, setAside } from './original.ts';

// The directory below a live folder has mode 0. That of `volume mount` is empty and immutable. That of a bind holds the original.

export { pageBytes } from './libc.ts';

const FS_IOC_GETFLAGS = 0x8000_6601 + (LONG_BYTES << 16);
const FS_IOC_SETFLAGS = 0x4000_6602 + (LONG_BYTES << 16);
const FS_IMMUTABLE_FL = 0x10;

/** The source in the mount table, by which a mount is recognized after a directory above it was moved. */
export const mountSourceOf = (directory: string): string => `task-org:${hash('sha256', directory).slice(0, 16)}`;

function setImmutable(fd: number, isImmutable: boolean): void {
  const problem = 'its file system cannot make it immutable, which keeps writes out while it is not mounted';
  const flags = Buffer.alloc(8);
  check(ioctl(fd, FS_IOC_GETFLAGS, flags), problem);
  flags.writeInt32LE((flags.readInt32LE() & ~FS_IMMUTABLE_FL) | (isImmutable ? FS_IMMUTABLE_FL : 0));
  check(ioctl(fd, FS_IOC_SETFLAGS, flags), problem);
}

/** Unmounts the directory and opens it for `work`. Refuses symbolic links, since another user may own and replace a parent. */
export function withUnmounted<T>(directory: string, work: (fd: number) => T): T {
  for (const path of liveMounts())
    if (path === directory) check(umount2(path, MNT_DETACH_NOFOLLOW), 'cannot unmount it');
  return closing(openSync(directory, constants.O_DIRECTORY | constants.O_NOFOLLOW), (fd) => {
    if (readlinkSync(pathOf(fd)) !== directory) throw new Error('its path now leads through a symbolic link');
    const result = work(fd);
    // Otherwise a power cut could bring back a state of the directory that the list of folders no longer describes.
    fsyncSync(fd);
    return result;
  });
}

export function mountLocked({ directory, access, volume, copiedAt = 0 }: Folder, fuseFd: number): void {
  withUnmounted(directory, (fd) => {
    try {
      fchmodSync(fd, 0);
    } catch (error) {
      // EPERM means that the directory is immutable already.
      if (!hasErrno(error, 'EPERM')) throw error;
      if (volume !== undefined) setImmutable(fd, false);
    }
    if (volume === undefined) {
      setImmutable(fd, true);
      if (readdirSync(pathOf(fd)).length > 0) throw new Error('it has files of its own, which a mount would hide');
    } else setAside(fd, copiedAt);
    const flags = MS.noSuid | MS.noDev | (volume === undefined ? MS.noSymFollow : 0);
    const options = `fd=${fuseFd},rootmode=40000,user_id=${access.uid},group_id=${access.gid},allow_other,default_permissions`;
    check(mount(mountSourceOf(directory), `${pathOf(fd)}`, LIVE_FOLDER_TYPE, flags, options), 'cannot mount it');
  });
}

/**
 * Turns a live folder back into an ordinary directory. A missing directory is not an error. Its original is outdated, so it moves to
 * the directory that is returned, unless it is wanted `inPlace`.
 */
export function release({ directory, access }: Folder, inPlace = false): string | undefined {
  try {
    return withUnmounted(directory, (fd) => {
      try {
        fchmodSync(fd, access.mode);
      } catch {
        setImmutable(fd, false);
        fchmodSync(fd, access.mode);
      }
      return giveBack(fd, { directory, access }, inPlace);
    });
  } catch (error) {
    if (!hasErrno(error, 'ENOENT', 'ENOTDIR')) throw error;
    return undefined;
  }
}

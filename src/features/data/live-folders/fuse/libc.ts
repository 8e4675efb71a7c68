import { createRequire } from 'node:module';
import { getSystemErrorName } from 'node:util';

// The system calls for mounts that Node lacks.

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
const libc = koffi.load(null);

export const mount = libc.func('int mount(str, str, str, unsigned long, str)');
export const umount2 = libc.func('int umount2(str, int)');
export const ioctl = libc.func('int ioctl(int, unsigned long, void *)');
export const unshare = libc.func('int unshare(int)');
export const setns = libc.func('int setns(int, int)');
export const pageBytes: () => number = libc.func('int getpagesize()');
export const LONG_BYTES = koffi.sizeof('long');

export const MS = {
  readOnly: 1,
  noSuid: 2,
  noDev: 4,
  remount: 32,
  noSymFollow: 256,
  bind: 4096,
  rec: 16384,
  private: 1 << 18,
};
export const MNT_DETACH_NOFOLLOW = 2 | 8;
export const CLONE = { fs: 0x200, newNs: 0x20000 };

/** These two have the same numbers on every architecture, and older C libraries have no functions for them. */
const SYSCALL = { openTree: 428, moveMount: 429 };
const openTree = libc.func('long syscall(long, int, str, unsigned int)');
const moveMount = libc.func('long syscall(long, int, str, int, str, unsigned int)');
const AT_FDCWD = -100;
const OPEN_TREE_CLONE_EMPTY_PATH = 1 | 0x1000;
const MOVE_MOUNT_F_EMPTY_PATH = 4;

/** Returns the result of a system call, or throws if it has failed. */
export function check(result: number, problem: string): number {
  if (result < 0) throw new Error(`${problem} (${getSystemErrorName(-koffi.errno())})`);
  return result;
}

/** Returns a descriptor of a new bind mount of the open file, which belongs to no mount namespace yet. */
export const cloneMount = (fd: number): number =>
  check(Number(openTree(SYSCALL.openTree, fd, '', OPEN_TREE_CLONE_EMPTY_PATH)), 'cannot clone its mount');

export const attachMount = (clone: number, target: string): number =>
  check(Number(moveMount(SYSCALL.moveMount, clone, '', AT_FDCWD, target, MOVE_MOUNT_F_EMPTY_PATH)), 'cannot mount it');

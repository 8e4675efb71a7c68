import { fstatSync } from 'node:fs';
import { createRequire } from 'node:module';
import { getSystemErrorName } from 'node:util';
import { SystemError } from '#storage/snapshots/system-calls.ts';

// The Linux calls of the volume server that Node lacks.

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
const library = koffi.load(null);
const calls = {
  mount: library.func('int mount(str, str, str, unsigned long, str)'),
  umount2: library.func('int umount2(str, int)'),
  memfd: library.func('int memfd_create(str, unsigned int)'),
  mmap: library.func('void *mmap(void *, size_t, int, int, int, long)'),
  munmap: library.func('int munmap(void *, size_t)'),
  mlock: library.func('int mlock(void *, size_t)'),
  read: library.func('long read(int, void *, size_t)'),
  prctl: library.func('int prctl(int, ...)'),
  syscall: library.func('long syscall(long, ...)'),
};

const MS_NOSUID_NODEV_NOEXEC = 2 | 4 | 8;
const MNT_DETACH = 2;
const MFD_CLOEXEC = 1;
const PROT_READ_WRITE = 3;
const MAP_SHARED = 1;
const RWF_NOWAIT = 8;
const AT_EMPTY_PATH = 0x1000;
const STATX_NLINK_SIZE = 0x4 | 0x200;
/** The size of `struct statx`, and offsets in it. */
const STATX = { bytes: 256, nlink: 16, size: 40 } as const;
const PR_SET_IO_FLUSHER = 57;
const PR_GET_IO_FLUSHER = 58;
/** The same on every architecture. */
const SYS_PIDFD_OPEN = 434;
const SYS_PIDFD_GETFD = 438;

function check(result: number, what: string): number {
  if (result < 0) throw new SystemError(getSystemErrorName(-koffi.errno()), what);
  return result;
}

/** Mounts a FUSE file system that consists of one file over the file `path`. */
export function mountFuseFile(fd: number, path: string): void {
  const options = `fd=${fd},rootmode=100000,user_id=0,group_id=0`;
  check(calls.mount('task-org', path, 'fuse.task-org', MS_NOSUID_NODEV_NOEXEC, options), `mount ${path}`);
}

export const mountFuseControl = (dir: string): void =>
  void check(calls.mount('task-org', dir, 'fusectl', MS_NOSUID_NODEV_NOEXEC, ''), `mount ${dir}`);

/** Removes a FUSE mount from the tree without asking its server. Open files stay usable. No error if there is none. */
export const detachMount = (path: string): void => void calls.umount2(path, MNT_DETACH);

export const createMemoryFile = (name: string): number => check(calls.memfd(name, MFD_CLOEXEC), 'memfd_create');

/** Maps a file and keeps it resident. Nothing may use the bytes after `unmap`. */
export function mapShared(fd: number, length: number): { readonly bytes: Buffer; unmap(): void } {
  const address = calls.mmap(null, length, PROT_READ_WRITE, MAP_SHARED, fd, 0);
  if (BigInt.asIntN(process.arch === 'arm' ? 32 : 64, koffi.address(address)) === -1n) check(-1, 'mmap');
  calls.mlock(address, length);
  return { bytes: Buffer.from(koffi.view(address, length)), unmap: () => void calls.munmap(address, length) };
}

/** The number of bytes, or the negated error number. Unlike Node's, it is quick when there is nothing to read. */
export function readOnce(fd: number, into: Buffer): number {
  const length = Number(calls.read(fd, into, into.length));
  return length < 0 ? -koffi.errno() : length;
}

/** Undefined with a C library that lacks the function. */
function optional<Call>(bind: () => Call): Call | undefined {
  try {
    return bind();
  } catch {
    return undefined;
  }
}
const iovec = koffi.pointer(koffi.struct({ base: 'void *', length: 'size_t' }));
const preadv2 = optional(() => library.func('preadv64v2', 'long', ['int', iovec, 'int', 'int64_t', 'int']));
const statx = optional(() => library.func('int statx(int, str, int, uint, void *)'));
const statxResult = Buffer.alloc(STATX.bytes);

/**
 * Unlike `fstat`, it does not ask for the file's times. Once they have been asked for, Linux 6.13 and later give the next write a new
 * time, so a check after every flush would make every flush change the inode.
 */
export function linksAndSize(fd: number): { readonly nlink: number; readonly size: number } {
  if (statx?.(fd, '', AT_EMPTY_PATH, STATX_NLINK_SIZE, statxResult) !== 0) return fstatSync(fd);
  return { nlink: statxResult.readUInt32LE(STATX.nlink), size: Number(statxResult.readBigUInt64LE(STATX.size)) };
}

/** Reads as much as the page cache has from `position` on, which saves the hand-over to a thread. 0 after any error. */
export const readCached = (fd: number, into: Buffer, position: number): number =>
  Math.max(0, Number(preadv2?.(fd, { base: into, length: into.length }, 1, position, RWF_NOWAIT) ?? 0));

const syscall = (number: number, ...args: number[]): number =>
  Number(calls.syscall(number, ...args.flatMap((arg) => ['long', arg])));

/** A descriptor that becomes readable when the process has ended. */
export const openProcess = (pid: number): number => check(syscall(SYS_PIDFD_OPEN, pid, 0), 'pidfd_open');

export const duplicateFrom = (pidfd: number, fd: number): number =>
  check(syscall(SYS_PIDFD_GETFD, pidfd, fd, 0), 'pidfd_getfd');

const prctl = (option: number, value: number): number =>
  calls.prctl(option, ...[value, 0, 0, 0].flatMap((arg) => ['long', arg]));

export const isIoFlusher = (): boolean => prctl(PR_GET_IO_FLUSHER, 0) === 1;

/**
 * Keeps memory reclaim from waiting for writes that only this process can complete. It applies to the calling thread and to what that
 * starts afterwards, and survives execve. Returns false without CAP_SYS_RESOURCE.
 */
export const becomeIoFlusher = (): boolean => prctl(PR_SET_IO_FLUSHER, 1) === 0 && isIoFlusher();

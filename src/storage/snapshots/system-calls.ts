import { constants, readdirSync, writeSync } from 'node:fs';
import { createRequire } from 'node:module';
import { constants as os, endianness } from 'node:os';
import { getSystemErrorName } from 'node:util';
import { printable } from '#model/file-names.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Xattr } from '#ports/data-trees.ts';
import { type Call, keepErrno } from './errno.ts';
import { bindLibc } from './libc-symbols.ts';

// Linux calls that node:fs lacks: nanosecond times, holes, extended attributes, fifos, syncfs, and calls relative to an open
// directory, so that a replica cannot redirect a read by replacing a directory with a symbolic link.
//
// Names and paths are byte strings: one character (0-255) per byte, as `latin1` decodes them. They sort like their bytes.

/** Linux's limits for a name and a path. */
export const NAME_BYTES = 255;
export const PATH_BYTES = 4095;
/** `FileStat.device` is the major number times this, plus the minor one. */
export const MINORS = 2 ** 20;
const ZEROS_BYTES = 1024 * 1024;
const XATTR_LIST_BYTES = 64 * 1024;
const XATTR_VALUE_BYTES = 64 * 1024;

const AT_FDCWD = -100;
const AT_SYMLINK_NOFOLLOW = 0x100;
const AT_NO_AUTOMOUNT = 0x800;
const AT_EMPTY_PATH = 0x1000;
const STATX_BASIC_STATS = 0x7ff;
const STATX_MNT_ID_UNIQUE = 0x4000;
const O_CLOEXEC = 0o2000000;
const SEEK_DATA = 3;
const SEEK_HOLE = 4;
const SYNC_FILE_RANGE_WRITE = 2;
const SYNC_FILE_RANGE_WRITE_AND_WAIT = 7;
const FALLOC_FL_PUNCH_HOLE_KEEP_SIZE = 3;
const POSIX_FADV_WILLNEED = 3;
const POSIX_FADV_DONTNEED = 4;
const UTIME_OMIT = 0x3ffffffe;
/** Byte offsets in `struct statx`. */
const STATX = {
  mask: 0,
  links: 16,
  uid: 20,
  gid: 24,
  mode: 28,
  inode: 32,
  size: 40,
  blocks: 48,
  ctime: 96,
  ctimeNs: 104,
  mtime: 112,
  mtimeNs: 120,
  rdevMajor: 128,
  rdevMinor: 132,
  devMajor: 136,
  devMinor: 140,
  mountId: 144,
} as const;

/** A `whiteout` is a character device 0:0 in an overlay's upper directory. It marks a name of the lower layers as deleted. */
export type FileKind = 'file' | 'directory' | 'link' | 'fifo' | 'whiteout' | 'special';

export interface FileStat {
  readonly kind: FileKind;
  /** Permissions with setuid, setgid and sticky. */
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly size: number;
  readonly blocks: number;
  readonly links: number;
  readonly device: number;
  readonly inode: number;
  readonly mtime: number;
  readonly mtimeNs: number;
  readonly ctime: number;
  readonly ctimeNs: number;
}

/** Shared by all entries that have no children or no attributes. */
export const NONE = Object.freeze([]) as never[];

/** The same number, in the form that V8 stores without an allocation if it is small enough. */
export const compact = (n: number): number => ((n | 0) === n ? n | 0 : n);

const KINDS: Readonly<Record<number, FileKind>> = {
  [constants.S_IFREG]: 'file',
  [constants.S_IFDIR]: 'directory',
  [constants.S_IFLNK]: 'link',
  [constants.S_IFIFO]: 'fifo',
};

const PROTOTYPES = [
  'int statx(int, uintptr_t, int, uint, uintptr_t)',
  'int openat(int, uintptr_t, int, uint)',
  'int close(int)',
  'int mkdirat(int, uintptr_t, uint)',
  'int mknodat(int, uintptr_t, uint, uint64_t)',
  'int symlinkat(uintptr_t, int, uintptr_t)',
  'int linkat(int, uintptr_t, int, uintptr_t, int)',
  'intptr_t readlinkat(int, uintptr_t, uintptr_t, size_t)',
  'int fchownat(int, uintptr_t, uint, uint, int)',
  'int fchmodat(int, uintptr_t, uint, int)',
  'int utimensat(int, uintptr_t, uintptr_t, int)',
  'int64_t lseek(int, int64_t, int)',
  'int renameat(int, uintptr_t, int, uintptr_t)',
  'int fallocate(int, int, int64_t, int64_t)',
  'int sync_file_range(int, int64_t, int64_t, uint)',
  'int syncfs(int)',
  'int posix_fadvise(int, int64_t, int64_t, int)',
  'int lremovexattr(uintptr_t, uintptr_t)',
  'intptr_t llistxattr(uintptr_t, uintptr_t, size_t)',
  'intptr_t lgetxattr(uintptr_t, uintptr_t, uintptr_t, size_t)',
  'int lsetxattr(uintptr_t, uintptr_t, uintptr_t, size_t, int)',
  'int fanotify_init(uint, uint)',
  'int fanotify_mark(int, uint, uint64_t, int, uintptr_t)',
  'intptr_t read(int, uintptr_t, size_t)',
  'int name_to_handle_at(int, uintptr_t, uintptr_t, uintptr_t, int)',
  'int open_by_handle_at(int, uintptr_t, int)',
  'int fcntl(int, int, int)',
  'int ioctl(int, ulong, uintptr_t)',
] as const;
type NameOf<Prototype> = Prototype extends `${string} ${infer Name}(${string}` ? Name : never;
type Libc = Readonly<Record<NameOf<(typeof PROTOTYPES)[number]>, Call>>;

function load(): { readonly libc: Libc; address(b: Uint8Array): number; errno(): number } {
  if (process.platform !== 'linux')
    throw new TaskOrgError('no_runtime', `data of tasks is kept on Linux only, not on ${process.platform}`, {
      hint: 'run tasks with volumes on the Linux machines of the cluster',
    });
  if (endianness() !== 'LE')
    throw new TaskOrgError('no_runtime', 'volumes are not supported on big-endian machines', {
      hint: 'run tasks with volumes on other machines',
    });
  // Loaded here, on the worker threads, so that the main thread never pays for it.
  const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
  const library = koffi.load(null);
  const { wrap, errno } = keepErrno(koffi.errno);
  const bound = PROTOTYPES.map((prototype) => bindLibc(prototype, process.arch, (one) => library.func(one) as Call));
  const calls = Object.fromEntries(bound.map(([name, call]) => [name, wrap(name, call)]));
  return { libc: calls as Libc, address: (b) => Number(koffi.address(b)), errno };
}

const { libc, address, errno } = load();
export { libc };

/** Off-heap memory with a fixed address. It can be reused, because calls are synchronous and each thread has its own. */
export function area(bytes: number): { readonly buffer: Buffer; readonly at: number } {
  const buffer = Buffer.allocUnsafeSlow(bytes);
  return { buffer, at: address(buffer) };
}
const first = area(PATH_BYTES + 64);
const second = area(PATH_BYTES + 64);
const result = area(Math.max(XATTR_LIST_BYTES, XATTR_VALUE_BYTES));
const view = new DataView(result.buffer.buffer, result.buffer.byteOffset, 256);

function put(into: { readonly buffer: Buffer; readonly at: number }, text: string): number {
  if (text.length > PATH_BYTES + 32) throw new SystemError('ENAMETOOLONG', text);
  into.buffer[into.buffer.write(text, 0, 'latin1')] = 0;
  return into.at;
}

export class SystemError extends Error {
  readonly code: string;
  constructor(code: string, name: string) {
    super(`${code}: ${printable(name)}`);
    this.name = 'SystemError';
    this.code = code;
  }
}

/** Node has no name for ESTALE. */
export const failure = (name: string): SystemError =>
  new SystemError(errno() === os.errno.ESTALE ? 'ESTALE' : getSystemErrorName(-errno()), name);
export const check = (value: number, name: string): number => {
  if (value < 0) throw failure(name);
  return value;
};

/** Converts an ordinary string to a byte string. */
export const byteString = (path: string): string => Buffer.from(path, 'utf8').toString('latin1');
export const textOf = (bytes: Uint8Array): string =>
  Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1');

/** Undefined if the entry is missing. Does not follow links. An empty name means the open descriptor itself. */
export function statAt(directory: number, name: string): FileStat | undefined {
  const flags = AT_SYMLINK_NOFOLLOW | AT_NO_AUTOMOUNT | (name === '' ? AT_EMPTY_PATH : 0);
  if (libc.statx(directory, put(first, name), flags, STATX_BASIC_STATS, result.at) !== 0) {
    // An error's stack trace costs more than the call.
    const code = getSystemErrorName(-errno());
    if (code === 'ENOENT' || code === 'ENOTDIR') return undefined;
    throw new SystemError(code, name);
  }
  const mode = view.getUint16(STATX.mode, true);
  const type = mode & constants.S_IFMT;
  const isWhiteout =
    type === constants.S_IFCHR &&
    view.getUint32(STATX.rdevMajor, true) === 0 &&
    view.getUint32(STATX.rdevMinor, true) === 0;
  return {
    kind: isWhiteout ? 'whiteout' : (KINDS[type] ?? 'special'),
    mode: mode & 0o7777,
    uid: view.getUint32(STATX.uid, true),
    gid: view.getUint32(STATX.gid, true),
    size: wide(STATX.size),
    blocks: wide(STATX.blocks),
    links: view.getUint32(STATX.links, true),
    device: view.getUint32(STATX.devMajor, true) * MINORS + view.getUint32(STATX.devMinor, true),
    inode: wide(STATX.inode),
    mtime: compact(Number(view.getBigInt64(STATX.mtime, true))),
    mtimeNs: view.getUint32(STATX.mtimeNs, true),
    ctime: compact(Number(view.getBigInt64(STATX.ctime, true))),
    ctimeNs: view.getUint32(STATX.ctimeNs, true),
  };
}

/** True if the entry still has the same inode, size and times. Allocates nothing. */
export const isUnchanged = (directory: number, name: string, was: FileStat): boolean =>
  libc.statx(directory, put(first, name), AT_SYMLINK_NOFOLLOW | AT_NO_AUTOMOUNT, STATX_BASIC_STATS, result.at) === 0 &&
  view.getUint32(STATX.ctimeNs, true) === was.ctimeNs &&
  view.getUint32(STATX.ctime, true) === was.ctime >>> 0 &&
  view.getUint32(STATX.mtimeNs, true) === was.mtimeNs &&
  view.getUint32(STATX.mtime, true) === was.mtime >>> 0 &&
  wide(STATX.size) === was.size &&
  wide(STATX.inode) === was.inode;

const wide = (at: number): number => compact(view.getUint32(at, true) + view.getUint32(at + 4, true) * 2 ** 32);

/** An id that no other mount gets until the next boot. Undefined before Linux 6.8. */
export function uniqueMountId(fd: number): bigint | undefined {
  check(libc.statx(fd, put(first, ''), AT_EMPTY_PATH, STATX_MNT_ID_UNIQUE, result.at), '');
  return view.getUint32(STATX.mask, true) & STATX_MNT_ID_UNIQUE ? view.getBigUint64(STATX.mountId, true) : undefined;
}

/** Undefined if the entry is missing, a symbolic link, or not a directory. */
export function openDirectory(parent: number | undefined, name: string): number | undefined {
  const flags = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW | O_CLOEXEC;
  return open(parent ?? AT_FDCWD, name, flags, 0);
}

/** Opens for reading, without blocking if a fifo has replaced the file. */
export const openFile = (directory: number, name: string): number | undefined =>
  open(directory, name, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK | O_CLOEXEC, 0);

/** Fails if the name exists, so nothing is ever overwritten. */
export function createFile(directory: number, name: string): number {
  const flags = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | constants.O_NOFOLLOW | O_CLOEXEC;
  return check(libc.openat(directory, put(first, name), flags, 0o600), name);
}

export const openForWriting = (directory: number, name: string): number =>
  check(libc.openat(directory, put(first, name), constants.O_WRONLY | constants.O_NOFOLLOW | O_CLOEXEC, 0), name);

/** For reading and writing. Creates the file if it is missing. */
export function openOrCreate(directory: number, name: string): number {
  const flags = constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW | O_CLOEXEC;
  return check(libc.openat(directory, put(first, name), flags, 0o600), name);
}

function open(directory: number, name: string, flags: number, mode: number): number | undefined {
  const fd = libc.openat(directory, put(first, name), flags, mode);
  if (fd >= 0) return fd;
  const error = failure(name);
  if (['ENOENT', 'ENOTDIR', 'ELOOP', 'ENXIO'].includes(error.code)) return undefined;
  throw error;
}

/** Unsorted. */
export const namesIn = (directory: number): string[] =>
  readdirSync(`/proc/self/fd/${directory}`, { encoding: 'latin1' });

export const makeDirectory = (directory: number, name: string): number =>
  check(libc.mkdirat(directory, put(first, name), 0o700), name);
export const makeFifo = (directory: number, name: string): number =>
  check(libc.mknodat(directory, put(first, name), constants.S_IFIFO | 0o600, 0), name);
export const makeWhiteout = (directory: number, name: string): number =>
  check(libc.mknodat(directory, put(first, name), constants.S_IFCHR, 0), name);
export const makeLink = (directory: number, name: string, target: string): number =>
  check(libc.symlinkat(put(second, target), directory, put(first, name)), name);
export const makeHardLink = (fromDirectory: number, from: string, directory: number, name: string): number =>
  check(libc.linkat(fromDirectory, put(second, from), directory, put(first, name), 0), name);

/** Within one filesystem. */
export const moveFile = (fromDirectory: number, from: string, directory: number, name: string): number =>
  check(libc.renameat(fromDirectory, put(second, from), directory, put(first, name)), name);

export function linkTarget(directory: number, name: string): string | undefined {
  const length = libc.readlinkat(directory, put(first, name), result.at, PATH_BYTES);
  return length < 0 ? undefined : result.buffer.toString('latin1', 0, length);
}

export const setOwner = (directory: number, name: string, uid: number, gid: number): number =>
  check(libc.fchownat(directory, put(first, name), uid, gid, AT_SYMLINK_NOFOLLOW), name);

/** Follows symbolic links, so it must not be called on one. */
export const setMode = (directory: number, name: string, mode: number): number =>
  check(libc.fchmodat(directory, put(first, name), mode, 0), name);

/** Sets the modification time, and the access time to the same value. */
export function setTime(directory: number, name: string, seconds: number, nanoseconds: number): void {
  const times = new DataView(second.buffer.buffer, second.buffer.byteOffset, 32);
  for (const at of [0, 16]) {
    times.setBigInt64(at, BigInt(seconds), true);
    times.setBigInt64(at + 8, BigInt(Math.min(nanoseconds, UTIME_OMIT - 1)), true);
  }
  check(libc.utimensat(directory, put(first, name), second.at, AT_SYMLINK_NOFOLLOW), name);
}

/** The first range of data at or after `from`. Undefined if only a hole follows. */
export function dataAfter(fd: number, from: number): { readonly start: number; readonly end: number } | undefined {
  const start = libc.lseek(fd, from, SEEK_DATA);
  if (start < 0) {
    const error = failure('');
    if (error.code === 'ENXIO') return undefined;
    if (error.code === 'EINVAL') return { start: from, end: Number.MAX_SAFE_INTEGER };
    throw error;
  }
  return { start: Number(start), end: Number(check(libc.lseek(fd, Number(start), SEEK_HOLE), '')) };
}

/** Zeroes a range, and frees its space if the file system can. */
export function punchHole(fd: number, from: number, length: number): void {
  if (libc.fallocate(fd, FALLOC_FL_PUNCH_HOLE_KEEP_SIZE, from, length) === 0) return;
  const zeros = Buffer.alloc(Math.min(length, ZEROS_BYTES));
  for (let done = 0; done < length;)
    done += writeSync(fd, zeros, 0, Math.min(zeros.length, length - done), from + done);
}

/**
 * Writes the file's dirty pages and waits for them. A store through a memory mapping updates the file's times only when it
 * dirties a clean page, so after this call such stores show in the times again.
 */
export const writeDirtyPages = (fd: number): number => libc.sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE_AND_WAIT);

/** Starts writeback, so that a later flush has less to wait for. */
export const beginWriting = (fd: number): number => libc.sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);

/** The next read of the file comes from the disk, except for pages that are dirty or mapped. */
export const dropCache = (fd: number): number => libc.posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
/** Starts to read the whole file into the page cache, and does not wait. */
export const readAhead = (fd: number): number => libc.posix_fadvise(fd, 0, 0, POSIX_FADV_WILLNEED);

/** Makes everything on the directory's file system durable, including names. */
export function flushFilesystem(directory: number): void {
  check(libc.syncfs(directory), 'syncfs');
}

export type { Xattr };

const within = (directory: number | undefined, name: string): string =>
  directory === undefined ? name : `/proc/self/fd/${directory}/${name}`;

/** The attributes whose names `keep` accepts, up to XATTR_VALUE_BYTES per file. Empty if the file system has none. */
export function xattrsOf(
  directory: number | undefined,
  name: string,
  keep: (name: string) => boolean,
): readonly Xattr[] {
  const length = libc.llistxattr(put(first, within(directory, name)), result.at, XATTR_LIST_BYTES);
  if (length <= 0) return NONE;
  const names = result.buffer.toString('latin1', 0, length).split('\0').filter(keep).sort();
  const found: Xattr[] = [];
  let remainingBytes = XATTR_VALUE_BYTES;
  for (const xattr of names) {
    const size = libc.lgetxattr(first.at, put(second, xattr), result.at, XATTR_VALUE_BYTES);
    remainingBytes -= xattr.length + size;
    if (size >= 0 && remainingBytes >= 0)
      found.push({ name: xattr, value: Uint8Array.from(result.buffer.subarray(0, size)) });
  }
  return found.length === 0 ? NONE : found;
}

/** False if the file system or this process's privileges do not allow it. */
export function setXattr(directory: number | undefined, name: string, xattr: Xattr): boolean {
  result.buffer.set(xattr.value);
  return (
    libc.lsetxattr(put(first, within(directory, name)), put(second, xattr.name), result.at, xattr.value.length, 0) === 0
  );
}

/** Returns false like `setXattr`. */
export const removeXattr = (directory: number | undefined, name: string, xattr: string): boolean =>
  libc.lremovexattr(put(first, within(directory, name)), put(second, xattr)) === 0;

/** For descriptors opened in this module. Node closes only those that it opened itself. */
export const close = (fd: number): number => libc.close(fd);

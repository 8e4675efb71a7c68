import { closeSync, openSync } from 'node:fs';
import { createRequire } from 'node:module';
import { constants as os } from 'node:os';
import { type Call, keepErrno } from '#storage/snapshots/errno.ts';
import { bindLibc } from '#storage/snapshots/libc-symbols.ts';
import { failure } from './nodes.ts';
import { DIRENT_BYTES, END_OFFSET, ENTRY, MAX_DATA_BYTES, padded } from './protocol.ts';

// The Linux calls of the file server that Node lacks. A descriptor may have been opened with O_PATH.

type Argument = number | bigint | string | Buffer | null;

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
const library = koffi.load(null);
const { wrap, errno } = keepErrno(koffi.errno);
const CODES = new Map(Object.entries(os.errno).map(([code, number]) => [number, code]));

/** Strings are passed as Latin-1. The call returns a negative number if it fails. */
function bindUnchecked(prototype: string): (...args: Argument[]) => number {
  const call = wrap(...bindLibc(prototype, process.arch, (one) => library.func(one) as Call));
  const convert = (arg: Argument) => (typeof arg === 'string' ? Buffer.from(`${arg}\0`, 'latin1') : arg);
  return (...args) => call(...(args.map(convert) as number[]));
}

function check(result: number): number {
  if (result < 0) throw failure(CODES.get(errno()) ?? 'EIO');
  return Number(result);
}

function bind(prototype: string): (...args: Argument[]) => number {
  const call = bindUnchecked(prototype);
  return (...args) => check(call(...args));
}

const statx = bindUnchecked('int statx(int, void *, int, uint, void *)');
const llistxattr = bindUnchecked('intptr_t llistxattr(void *, void *, size_t)');
const listxattr = bindUnchecked('intptr_t listxattr(void *, void *, size_t)');
const lseek = bind('int64_t lseek(int, int64_t, int)');
const fcntl = bindUnchecked('int fcntl(int, int, int)');
const isGlibc = (): boolean => {
  try {
    return Boolean(library.func('str gnu_get_libc_version()'));
  } catch {
    return false;
  }
};
const getdents = bind(`int ${isGlibc() ? 'getdents64' : 'getdents'}(int, void *, size_t)`);

export const libc = {
  openat: bind('int openat(int, void *, int, uint)'),
  mknodat: bind('int mknodat(int, void *, uint, uint64_t)'),
  linkat: bind('int linkat(int, void *, int, void *, int)'),
  readlinkat: bind('intptr_t readlinkat(int, void *, void *, size_t)'),
  renameat2: bind('int renameat2(int, void *, int, void *, uint)'),
  utimensat: bind('int utimensat(int, void *, void *, int)'),
  fallocate: bind('int fallocate(int, int, int64_t, int64_t)'),
  syncFileRange: bindUnchecked('int sync_file_range(int, int64_t, int64_t, uint)'),
  getxattr: bind('intptr_t getxattr(void *, void *, void *, size_t)'),
  listxattr: (...args: Argument[]): number => check(listxattr(...args)),
  setxattr: bind('int setxattr(void *, void *, void *, size_t, int)'),
  removexattr: bind('int removexattr(void *, void *)'),
};

export const AT_FDCWD = -100;
const AT_NOFOLLOW_NO_AUTOMOUNT_EMPTY_PATH = 0x100 | 0x800 | 0x1000;
const STATX_BASIC_STATS_BTIME = 0x7ff | 0x800;
const DT_DIR = 4;
const stats = Buffer.alloc(256);
/** The fields that `struct statx` and an entry have in common, as offsets in both and a length. */
const SHARED_FIELDS = [
  [32, ENTRY.inode, 24], // with the size and the blocks
  [64, 64, 8], // seconds of atime, mtime and ctime
  [112, 72, 8],
  [96, 80, 8],
  [72, 88, 4], // their nanoseconds
  [120, 92, 4],
  [104, 96, 4],
  [16, 104, 12], // links, uid and gid
  [80, ENTRY.birth, 4],
  [88, ENTRY.birth + 4, 4],
] as const;
const words = new Uint32Array(stats.buffer, stats.byteOffset, 64);

/** The path of a descriptor, for calls that have no other way to take one with O_PATH. */
export const procPath = (fd: number): string => `/proc/self/fd/${fd}`;

function fillEntry(fd: number, name: string, entry: Buffer): number {
  const result = statx(fd, name, AT_NOFOLLOW_NO_AUTOMOUNT_EMPTY_PATH, STATX_BASIC_STATS_BTIME, stats);
  if (result < 0) return result;
  for (const [from, to, bytes] of SHARED_FIELDS)
    for (let at = 0; at < bytes; at += 4) entry.writeUInt32LE(words[(from + at) / 4] ?? 0, to + at);
  const major = stats.readUInt32LE(128);
  const minor = stats.readUInt32LE(132);
  entry.writeUInt32LE(stats.readUInt16LE(28), ENTRY.mode);
  entry.writeInt32LE((minor & 0xff) | (major << 8) | ((minor & ~0xff) << 12), 116);
  entry.writeUInt32LE(MAX_DATA_BYTES, 120);
  return result;
}

function noteXattrs(fd: number, name: string, entry: Buffer): Buffer {
  const bytes = name === '' ? listxattr(procPath(fd), null, 0) : llistxattr(`${procPath(fd)}/${name}`, null, 0);
  entry[ENTRY.hasXattrs] = bytes > 0 ? 1 : 0;
  return entry;
}

/** Describes a descriptor, or a name in it, except for its extended attributes. Follows no link. */
export function statEntry(fd: number, name = ''): Buffer {
  const entry = Buffer.allocUnsafe(ENTRY.bytes).fill(0);
  check(fillEntry(fd, name, entry));
  return entry;
}

export const entryOf = (fd: number, name = ''): Buffer => noteXattrs(fd, name, statEntry(fd, name));

/**
 * Encodes as many `fuse_direntplus` as fit into `maxBytes`. Offsets are the file system's own, so a listing needs no state, and goes on
 * with another server. A name that is gone has an entry of zeros.
 */
export function listEntries(fd: number, offset: bigint, maxBytes: number): Buffer {
  const entries: Buffer[] = [];
  let room = maxBytes;
  lseek(fd, offset, 0);
  const listed = Buffer.allocUnsafe(Math.max(1024, maxBytes >> 2));
  for (let end = getdents(fd, listed, listed.length); end > 0; end = getdents(fd, listed, listed.length))
    for (let at = 0; at < end; at += listed.readUInt16LE(at + 16)) {
      const name = listed.toString('latin1', at + 19, listed.indexOf(0, at + 19));
      const entry = Buffer.allocUnsafe(DIRENT_BYTES + padded(name.length)).fill(0);
      room -= entry.length;
      if (room < 0) return Buffer.concat(entries);
      if (name !== '.' && name !== '..' && fillEntry(fd, name, entry) === 0) noteXattrs(fd, name, entry);
      listed.copy(entry, ENTRY.bytes, at, at + 16);
      entry.writeUInt32LE(name.length, ENTRY.bytes + 16);
      // Every entry gets a type. Otherwise Node's `opendir` calls lstat synchronously, and an agent listing the folder deadlocks.
      entry.writeUInt32LE(entry.readUInt32LE(ENTRY.mode) >> 12 || listed[at + 18] || DT_DIR, ENTRY.bytes + 20);
      entry.write(name, DIRENT_BYTES, 'latin1');
      entries.push(entry);
    }
  entries.at(-1)?.writeBigUInt64LE(END_OFFSET, ENTRY.bytes + 8);
  return Buffer.concat(entries);
}

const FCNTL = { setSignal: 10, setLease: 1024, readLock: 0 };

/** The kernel grants a read lease only while no process has the file open for writing. True also if it grants none at all. */
export function mayBeOpenForWriting(path: string): boolean {
  const fd = openSync(path, 'r');
  try {
    // A writer that comes during the lease raises this signal, which is ignored, instead of SIGIO.
    fcntl(fd, FCNTL.setSignal, os.signals.SIGURG);
    return fcntl(fd, FCNTL.setLease, FCNTL.readLock) < 0;
  } finally {
    closeSync(fd);
  }
}

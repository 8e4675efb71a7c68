import * as fs from 'node:fs';
import { promisify } from 'node:util';

// The file system calls of unpacking, in two forms. A call through the thread pool costs several times as much as a blocking one.

type Result<T = unknown> = T | Promise<T>;

export interface FileCalls {
  /** Undefined if nothing is there. */
  lstat(path: Buffer): Result<fs.Stats | undefined>;
  mkdir(path: Buffer, options: fs.MakeDirectoryOptions): Result;
  open(path: Buffer, flags: string, mode: number): Result<number>;
  /** Returns how many bytes were written. */
  write(fd: number, bytes: Uint8Array, position: number): Result<number>;
  ftruncate(fd: number, sizeBytes: number): Result;
  close(fd: number): Result;
  utimes(path: Buffer, atime: Date, mtime: Date): Result;
  rename(from: Buffer, to: Buffer): Result;
  lchown(path: Buffer, uid: number, gid: number): Result;
  chmod(path: Buffer, mode: number): Result;
}

const write = promisify(fs.write);

export const ASYNC_CALLS: FileCalls = {
  lstat: (path) => fs.promises.lstat(path).catch(() => undefined),
  mkdir: fs.promises.mkdir,
  open: promisify(fs.open),
  write: async (fd, bytes, position) => (await write(fd, bytes, 0, bytes.length, position)).bytesWritten,
  ftruncate: promisify(fs.ftruncate),
  close: promisify(fs.close),
  utimes: fs.promises.utimes,
  rename: fs.promises.rename,
  lchown: fs.promises.lchown,
  chmod: fs.promises.chmod,
};

export const BLOCKING_CALLS: FileCalls = {
  lstat: (path) => fs.lstatSync(path, { throwIfNoEntry: false }),
  mkdir: fs.mkdirSync,
  open: fs.openSync,
  write: (fd, bytes, position) => fs.writeSync(fd, bytes, 0, bytes.length, position),
  ftruncate: fs.ftruncateSync,
  close: fs.closeSync,
  utimes: fs.utimesSync,
  rename: fs.renameSync,
  lchown: fs.lchownSync,
  chmod: fs.chmodSync,
};

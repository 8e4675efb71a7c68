import * as fs from 'node:fs';
import { promisify } from 'node:util';

// The file system calls of unpacking, in two forms. A call through the thread pool costs several times as much as a blocking one.

type Result<T = unknown> = T | Promise<T>;

export interface FileCalls {
  /** Undefined if nothing is there. */
  lstat(path: Buffer): Result<fs.Stats | undefined>;
  mkdir(path: Buffer, options: fs.MakeDirectoryOptions): Result;
  open(path: Buffer, flags: string, mode: number): Result<number>;
  writeFile(fd: number, bytes: Uint8Array): Result;
  close(fd: number): Result;
  utimes(path: Buffer, atime: Date, mtime: Date): Result;
  rename(from: Buffer, to: Buffer): Result;
  lchown(path: Buffer, uid: number, gid: number): Result;
  chmod(path: Buffer, mode: number): Result;
}

export const ASYNC_CALLS: FileCalls = {
  lstat: (path) => fs.promises.lstat(path).catch(() => undefined),
  mkdir: fs.promises.mkdir,
  open: promisify(fs.open),
  writeFile: promisify(fs.writeFile),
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
  writeFile: fs.writeFileSync,
  close: fs.closeSync,
  utimes: fs.utimesSync,
  rename: fs.renameSync,
  lchown: fs.lchownSync,
  chmod: fs.chmodSync,
};

import { type BigIntStats, constants } from 'node:fs';
import { chmod, chown, type FileHandle, open, utimes } from 'node:fs/promises';
import { hasErrno } from '#model/errors.ts';
import { failure, pathOf } from '../fuse/nodes.ts';
import type { Attributes, Entry } from './entries.ts';

// Reaches the files of a tree without following a link. A user or a container can swap any name at any time, so each name is opened
// with O_PATH and O_NOFOLLOW relative to its directory, and then used only through that descriptor.

const O_PATH = 0o10000000;
export const BIG = { bigint: true } as const;

/** Where a tree is. `anchor` is a directory that only root controls, and `names`, in Latin-1, lead from there to the tree's root. */
export interface Root {
  readonly anchor: string;
  readonly names: readonly string[];
}

/** A name in an open directory. */
export interface Place extends AsyncDisposable {
  readonly directory: FileHandle;
  readonly name: string;
  readonly path: Buffer;
}

export const openName = (path: Buffer, flags = 0): Promise<FileHandle> =>
  open(path, O_PATH | constants.O_NOFOLLOW | flags);

/** For `catch`: the path, or a directory on the way to it, is gone or is something else now. */
export function ignoreGone(error: unknown): undefined {
  if (!hasErrno(error, 'ENOENT', 'ENOTDIR')) throw error;
}

export async function openDirectory(anchor: string, names: readonly string[]): Promise<FileHandle> {
  let directory = await open(anchor, O_PATH | constants.O_DIRECTORY);
  for (const name of names) {
    await using parent = directory;
    directory = await openName(pathOf(parent.fd, name), constants.O_DIRECTORY);
  }
  return directory;
}

export const namesOf = (root: Root, path: string): string[] => [...root.names, ...(path === '' ? [] : path.split('/'))];

export async function openPlace(root: Root, path: string): Promise<Place> {
  const names = namesOf(root, path);
  const name = names.pop() ?? '';
  const directory = await openDirectory(root.anchor, names);
  return {
    directory,
    name,
    get path() {
      return pathOf(directory.fd, name);
    },
    [Symbol.asyncDispose]: () => directory.close(),
  };
}

/** Opens a regular file. Anything else counts as missing, so no device or pipe is ever opened. */
export async function openFile(path: Buffer, flags: number): Promise<FileHandle> {
  await using found = await openName(path);
  if (!(await found.stat()).isFile()) throw failure('ENOENT');
  return await open(pathOf(found.fd), flags);
}

export function stampOf(stats: BigIntStats): string {
  const { ino, birthtimeNs, size, mtimeNs, ctimeNs } = stats;
  return stats.isDirectory() ? `${ino}.${birthtimeNs}` : `${ino}.${size}.${mtimeNs}.${ctimeNs}`;
}

export function entryOf(stats: BigIntStats, content = ''): Entry {
  return {
    kind: stats.isFile() ? 'file' : stats.isDirectory() ? 'directory' : stats.isSymbolicLink() ? 'link' : 'other',
    content,
    stamp: stampOf(stats),
    sizeBytes: Number(stats.size),
    mode: Number(stats.mode) & 0o7777,
    uid: Number(stats.uid),
    gid: Number(stats.gid),
    mtimeMs: Number(stats.mtimeNs / 1000n) / 1000,
    ctimeMs: Number(stats.ctimeNs / 1000n) / 1000,
  };
}

/** No file becomes setuid or setgid. A file system without owners or modes, such as FAT, is not an error. */
export async function setAttributes(file: FileHandle, { mode, uid, gid, mtimeMs }: Partial<Attributes>): Promise<void> {
  const path = pathOf(file.fd);
  const stats = await file.stat();
  const ignoreUnsupported = (error: unknown): void => {
    if (!hasErrno(error, 'EPERM', 'ENOTSUP', 'EINVAL')) throw error;
  };
  if (uid !== undefined || gid !== undefined) await chown(path, uid ?? -1, gid ?? -1).catch(ignoreUnsupported);
  if (mode !== undefined && !stats.isSymbolicLink())
    await chmod(path, mode & (stats.isDirectory() ? 0o3777 : 0o777)).catch(ignoreUnsupported);
  // A negative number would stand for the present time.
  if (mtimeMs !== undefined) await utimes(path, stats.atime, Math.max(0, mtimeMs / 1000));
}

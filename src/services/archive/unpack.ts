import { execFile } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { link, lstat, lutimes, rm, symlink } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { TaskOrgError } from '#model/errors.ts';
import { bytesOfName as raw, printableOf } from '#model/file-names.ts';
import type { Xattr } from '#ports/data-trees.ts';
import { ASYNC_CALLS, BLOCKING_CALLS, type FileCalls } from './file-calls.ts';
import { readTar, type TarEntry } from './tar-reader.ts';

// Unpacks a tar stream into a directory that nothing else writes to meanwhile. The archive is not trusted: nothing is created outside
// the directory or written through a link. Paths are kept in printable form, and become bytes again at each system call.

export interface UnpackOptions {
  /** Replaces the first component of every name. */
  readonly top?: string;
  /**
   * `kept`: as the archive says, where this process may. `required`: as it says, or an error. `self`: this process's user. Else
   * files belong to whom the directory belongs to.
   */
  readonly owner?: 'kept' | 'required' | 'self';
  /** Also sets the times of directories, links and pipes. */
  readonly allTimes?: boolean;
  /** Names that may be in it. */
  accepts?(name: string): boolean;
  /** Called with each entry's printable names, before anything is written for it. */
  beforeEntry?(names: readonly string[]): Promise<void>;
  /** Without it, extended attributes are dropped. It must not follow a link at `path`. */
  setXattr?(path: Buffer, xattr: Xattr): void | Promise<void>;
  /** Faster, for a command that has nothing else to do. Never in the agent. */
  readonly mayBlock?: boolean;
}

interface Destination {
  readonly fs: FileCalls;
  readonly dir: string;
  readonly top: string | undefined;
  /** The last parent directory that was checked. Unpacking never removes a directory. */
  checkedParent?: string;
}

/** What is at a path below `dir`, reached through real directories only. */
export async function whatIsAt(dir: string, names: readonly string[]): Promise<'directory' | 'other' | 'nothing'> {
  let at = dir;
  for (const [i, name] of names.entries()) {
    at = join(at, name);
    const there = await lstat(at).catch(() => undefined);
    if (there?.isDirectory()) continue;
    return there === undefined && i === names.length - 1 ? 'nothing' : 'other';
  }
  return 'directory';
}

const isRoot = (): boolean => process.getuid?.() === 0;
const SETUID = 0o4000;
const SETGID = 0o2000;
const DEFAULT_ACL = 'system.posix_acl_default';
/** Default ACLs wait in memory until the end. Real ones have some dozens of bytes. */
const MAX_DEFAULT_ACL_BYTES = 64 * 1024 * 1024;
const partialIn = (dir: string): Buffer => raw(join(dir, `.task-org-${randomUUID().slice(-12)}.partial`));

/** Throws unless this process can give a file the entry's owner and group. */
export function expectOwnerAllowed({ name, uid, gid }: TarEntry): void {
  if (isRoot() || (uid === process.getuid?.() && process.getgroups?.().includes(gid))) return;
  throw new TaskOrgError('refused', `only root can keep the owner ${uid}:${gid} of ${JSON.stringify(name)}`, {
    hint: 'leave out --archive, or run the side that receives the files as root',
  });
}

/** Returns how many files there were. Throws invalid_input for an archive that is none, or leads out. */
export const unpackFiles = (
  source: AsyncIterable<Uint8Array>,
  into: string,
  options: UnpackOptions,
  signal: AbortSignal,
): Promise<number> => unpackEntries(readTar(source), into, options, signal);

/** Like `unpackFiles`, for entries that are decoded already. */
export async function unpackEntries(
  entries: AsyncIterable<TarEntry>,
  into: string,
  options: UnpackOptions,
  signal: AbortSignal,
): Promise<number> {
  const owner = await lstat(into);
  const dir = printableOf(into);
  const top = options.top === undefined ? undefined : printableOf(options.top);
  const fs = options.mayBlock ? BLOCKING_CALLS : ASYNC_CALLS;
  const destination: Destination = { fs, dir, top };
  const directories: { readonly path: string; readonly mode: number; readonly acl: Xattr | undefined }[] = [];
  const times: { readonly path: string; readonly mtime: Date }[] = [];
  let [files, aclBytes] = [0, 0];
  try {
    for await (const entry of entries) {
      signal.throwIfAborted();
      const { type, mode } = entry;
      const names = namesOf(entry.name);
      if (names.length === 0) continue;
      if (top !== undefined) names[0] = top;
      if (options.accepts?.(names.join('/')) === false)
        throw new TaskOrgError('invalid_input', `the archive holds ${names.join('/')}, which is no part of this data`, {
          hint: "put a volume's files below volume/NAME, and a process's below work",
        });
      if (options.owner === 'required') expectOwnerAllowed(entry);
      await options.beforeEntry?.(names);
      const path = await place(destination, names, type);
      await make(destination, entry, path);
      if (type !== 'directory') files++;
      // The file has its metadata already, and a change of owner would clear its setuid bit and capabilities.
      if (type === 'hard-link') continue;
      if (options.owner === 'required' || (isRoot() && options.owner !== 'self')) {
        const { uid, gid } = options.owner === undefined ? owner : entry;
        await fs.lchown(raw(path), uid, gid);
      }
      if (options.allTimes && type !== 'file') times.push({ path, mtime: entry.mtime });
      if (type === 'symlink') continue;
      // `user.*` first, because it needs the write permission that an ACL may remove.
      for (const xattr of entry.xattrs.toSorted((a, b) => (a.name < b.name ? 1 : -1)))
        if (xattr.name !== DEFAULT_ACL) await options.setXattr?.(raw(path), xattr);
      await fs.chmod(raw(path), type === 'directory' ? mode | 0o700 : await safeMode(path, entry));
      const acl = options.setXattr && entry.xattrs.find(({ name }) => name === DEFAULT_ACL);
      if (type === 'directory' && (acl || (mode & 0o700) !== 0o700)) directories.push({ path, mode, acl });
      aclBytes += acl?.value.length ?? 0;
      if (aclBytes > MAX_DEFAULT_ACL_BYTES)
        throw new TaskOrgError('too_large', 'the archive has too many default ACLs', { hint: 'pack it without them' });
    }
    for (const { path, mtime } of times) await lutimes(raw(path), mtime, mtime);
    // Last, and children first: a directory's mode may forbid writing, and new files would inherit its default ACL.
    for (const { path, mode, acl } of directories.reverse()) {
      if (acl) await options.setXattr?.(raw(path), acl);
      await fs.chmod(raw(path), mode);
    }
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code === 'EFBIG')
      throw new TaskOrgError('too_large', 'a file in the archive is larger than this file system allows', {
        cause,
        hint: 'tar -tvf FILE shows the sizes; pack it without that file',
      });
    if (cause instanceof TaskOrgError || signal.aborted || (cause as NodeJS.ErrnoException).errno !== undefined)
      throw cause;
    throw new TaskOrgError('invalid_input', 'this is no tar archive, or not all of one', { cause });
  }
  return files;
}

/** Drops setuid and setgid if the file has another owner than in the archive, because the program would run as that owner. */
async function safeMode(path: string, { mode, uid, gid }: TarEntry): Promise<number> {
  if ((mode & (SETUID | SETGID)) === 0) return mode;
  const now = await lstat(raw(path));
  return mode & ~(now.uid === uid ? 0 : SETUID) & ~(now.gid === gid ? 0 : SETGID);
}

function namesOf(path: string): string[] {
  const names = path.split('/').filter((name) => name !== '' && name !== '.');
  if (names.includes('..') || path.includes('\0'))
    throw new TaskOrgError('invalid_input', `the archive holds a name that leads out of it: ${path.slice(0, 200)}`);
  return names;
}

/** Creates the entry's parents, and removes what is at its path. A directory stays, and so does what a file replaces once it is complete. */
async function place(destination: Destination, names: readonly string[], type: TarEntry['type']): Promise<string> {
  const { fs, dir, checkedParent } = destination;
  const path = join(dir, names.join('/'));
  let at = dir;
  for (const name of dirname(path) === checkedParent ? [] : names.slice(0, -1)) {
    at = join(at, name);
    const there = await fs.lstat(raw(at));
    if (there === undefined) await fs.mkdir(raw(at), { mode: 0o755 });
    else if (!there.isDirectory())
      throw new TaskOrgError('refused', `${names.join('/')} cannot be written: ${name} is no directory there`);
  }
  destination.checkedParent = dirname(path);
  const there = await fs.lstat(raw(path));
  if (there?.isDirectory() === true && type !== 'directory')
    throw new TaskOrgError('refused', `${names.join('/')} is a directory there, and a file in the archive`);
  if (there !== undefined && !there.isDirectory() && type !== 'file') await rm(raw(path));
  return path;
}

async function make(
  { fs, dir, top }: Destination,
  { type, name, target, mtime, sizeBytes, content }: TarEntry,
  path: string,
): Promise<void> {
  switch (type) {
    case 'directory':
      await fs.mkdir(raw(path), { recursive: true });
      return;
    case 'symlink':
      await symlink(raw(target), raw(path));
      return;
    case 'fifo': {
      // Node cannot create a pipe, and can pass only UTF-8 to a program.
      const partial = partialIn(dir);
      await promisify(execFile)('mkfifo', ['-m', '600', '--', partial.toString()]);
      await fs.rename(partial, raw(path));
      return;
    }
    case 'hard-link': {
      const names = namesOf(target);
      if (top !== undefined && names.length > 0) names[0] = top;
      await link(raw(await existing(dir, names)), raw(path));
      return;
    }
    case 'file': {
      // An archive that breaks off leaves no truncated file under the real name.
      const partial = partialIn(dirname(path));
      const fd = await fs.open(partial, 'wx', 0o600);
      try {
        try {
          let end = 0;
          for await (const { offset, bytes } of content)
            for (end = offset; end < offset + bytes.length;)
              end += await fs.write(fd, bytes.subarray(end - offset), end);
          if (end < sizeBytes) await fs.ftruncate(fd, sizeBytes);
        } finally {
          await fs.close(fd);
        }
        await fs.utimes(partial, mtime, mtime);
        await fs.rename(partial, raw(path));
      } catch (error) {
        await rm(partial, { force: true });
        throw error;
      }
      return;
    }
    default:
      throw new TaskOrgError(
        'invalid_input',
        `the archive holds ${name}, which is not a file, directory, link or pipe`,
      );
  }
}

/** A file that is there, reached through real directories only. */
async function existing(dir: string, names: readonly string[]): Promise<string> {
  let at = dir;
  for (const [i, name] of names.entries()) {
    at = join(at, name);
    const there = await lstat(raw(at)).catch(() => undefined);
    if (i === names.length - 1 ? there?.isFile() : there?.isDirectory()) continue;
    throw new TaskOrgError('invalid_input', `the archive links to ${names.join('/')}, which is no file in it`);
  }
  return at;
}

import { execFile } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { link, lstat, rm, symlink } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { Readable } from 'node:stream';
import { promisify } from 'node:util';
import { extract, type Header } from 'tar-stream';
import { TaskOrgError } from '../../model/errors.ts';
import { bytesOfName as raw, printable, printableOf } from '../../model/file-names.ts';
import { ASYNC_CALLS, BLOCKING_CALLS, type FileCalls } from './file-calls.ts';

// Unpacks a tar stream into a directory that nothing else writes to meanwhile. The archive is not trusted: nothing is created outside
// the directory or written through a link. Paths are kept in printable form, and become bytes again at each system call.

export interface UnpackOptions {
  /** Replaces the first component of every name. */
  readonly top?: string;
  /** `kept`: as the archive says, where this process may. `self`: this process's user. Else files belong to whom the directory belongs to. */
  readonly owner?: 'kept' | 'self';
  /** Names that may be in it. */
  accepts?(name: string): boolean;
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

const isRoot = process.getuid?.() === 0;
const SETUID = 0o4000;
const SETGID = 0o2000;
const partialIn = (dir: string): Buffer => raw(join(dir, `.task-org-${randomUUID().slice(-12)}.partial`));

/** Returns how many files there were. Throws invalid_input for an archive that is none, or leads out. */
export async function unpackFiles(
  source: AsyncIterable<Uint8Array>,
  into: string,
  options: UnpackOptions,
  signal: AbortSignal,
): Promise<number> {
  const owner = await lstat(into);
  const dir = printableOf(into);
  const top = options.top === undefined ? undefined : printableOf(options.top);
  const fs = options.mayBlock ? BLOCKING_CALLS : ASYNC_CALLS;
  const destination: Destination = { fs, dir, top };
  const directories: { readonly path: string; readonly mode: number }[] = [];
  const tar = extract({ filenameEncoding: 'latin1' } as Parameters<typeof extract>[0]);
  const input = Readable.from(source, { objectMode: false });
  input.on('error', (error) => tar.destroy(error));
  input.pipe(tar as unknown as NodeJS.WritableStream);
  let files = 0;
  try {
    for await (const entry of tar) {
      signal.throwIfAborted();
      const header = decoded(entry.header);
      const names = namesOf(header.name);
      if (top !== undefined && names.length > 0) names[0] = top;
      if (names.length > 0) {
        if (options.accepts?.(names.join('/')) === false)
          throw new TaskOrgError(
            'invalid_input',
            `the archive holds ${names.join('/')}, which is no part of this data`,
          );
        const path = await place(destination, names, header.type);
        await make(destination, entry as AsyncIterable<Uint8Array>, header, path);
        if (isRoot && options.owner !== 'self') {
          const { uid, gid } = options.owner === 'kept' ? { uid: header.uid ?? 0, gid: header.gid ?? 0 } : owner;
          await fs.lchown(raw(path), uid, gid);
        }
        const mode = (header.mode ?? 0o644) & 0o7777;
        if (header.type === 'file' || header.type === 'fifo')
          await fs.chmod(raw(path), await safeMode(path, mode, header));
        if (header.type !== 'directory') files++;
        else {
          await fs.chmod(raw(path), mode | 0o700);
          if ((mode & 0o700) !== 0o700) directories.push({ path, mode });
        }
      }
      entry.resume();
    }
    // Last, and children first, because a directory's mode may forbid writing.
    for (const { path, mode } of directories.reverse()) await fs.chmod(raw(path), mode);
  } catch (cause) {
    input.destroy();
    if (cause instanceof TaskOrgError || signal.aborted || (cause as NodeJS.ErrnoException).errno !== undefined)
      throw cause;
    throw new TaskOrgError('invalid_input', 'this is no tar archive, or not all of one', { cause });
  }
  return files;
}

/** With names in printable form. tar-stream decodes pax records as UTF-8, and reads a negative time as one second later. */
function decoded(header: Header): Header {
  const pax = (header as { readonly pax?: Readonly<Record<string, string>> | null }).pax;
  const ms = header.mtime?.getTime() ?? 0;
  return {
    ...header,
    name: pax?.path ? printableOf(pax.path) : printable(header.name),
    linkname: pax?.linkpath ? printableOf(pax.linkpath) : printable(header.linkname ?? ''),
    mtime: new Date(ms < 0 ? ms - 1000 : ms),
  };
}

/** Drops setuid and setgid if the file has another owner than in the archive, because the program would run as that owner. */
async function safeMode(path: string, mode: number, { uid, gid }: Header): Promise<number> {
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
async function place(destination: Destination, names: readonly string[], type: Header['type']): Promise<string> {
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
  const isFile = type === 'file' || type === 'contiguous-file';
  if (there !== undefined && !there.isDirectory() && !isFile) await rm(raw(path));
  return path;
}

async function make(
  { fs, dir, top }: Destination,
  content: AsyncIterable<Uint8Array>,
  { type, name, linkname, mtime }: Header,
  path: string,
): Promise<void> {
  switch (type) {
    case 'directory':
      await fs.mkdir(raw(path), { recursive: true });
      return;
    case 'symlink':
      await symlink(raw(linkname ?? ''), raw(path));
      return;
    case 'fifo': {
      // Node cannot create a pipe, and can pass only UTF-8 to a program.
      const partial = partialIn(dir);
      await promisify(execFile)('mkfifo', ['-m', '600', '--', partial.toString()]);
      await fs.rename(partial, raw(path));
      return;
    }
    case 'link': {
      const names = namesOf(linkname ?? '');
      if (top !== undefined && names.length > 0) names[0] = top;
      await link(raw(await existing(dir, names)), raw(path));
      return;
    }
    case 'file':
    case 'contiguous-file': {
      // An archive that breaks off leaves no truncated file under the real name.
      const partial = partialIn(dirname(path));
      const fd = await fs.open(partial, 'wx', 0o600);
      try {
        try {
          for await (const piece of content) await fs.writeFile(fd, piece);
        } finally {
          await fs.close(fd);
        }
        if (mtime != null) await fs.utimes(partial, mtime, mtime);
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

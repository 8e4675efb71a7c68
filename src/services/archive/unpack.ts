import { randomBytes } from 'node:crypto';
import { chmod, chown, link, lstat, mkdir, open, rename, rm, symlink, utimes } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { Readable } from 'node:stream';
import { extract, type Header } from 'tar-stream';
import { TaskOrgError } from '../../model/errors.ts';

// A tar stream into a directory that nobody else writes to meanwhile. An archive may say anything: nothing is made outside the
// directory, and nothing is written through a link, be it from the archive or there before.

export interface UnpackOptions {
  /** The name that an entry's first word is to have; as it is unless told. */
  readonly top?: string;
  /** `kept`: as the archive says, where this process may. Else files belong to whom the directory belongs to. */
  readonly owner?: 'kept';
  /** Names that may be in it. */
  accepts?(name: string): boolean;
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

/** Returns how many files there were. Throws invalid_input for an archive that is none, or leads out. */
export async function unpackFiles(
  source: AsyncIterable<Uint8Array>,
  dir: string,
  options: UnpackOptions,
  signal: AbortSignal,
): Promise<number> {
  const owner = await lstat(dir);
  const tar = extract();
  const input = Readable.from(source, { objectMode: false });
  input.on('error', (error) => tar.destroy(error));
  input.pipe(tar as unknown as NodeJS.WritableStream);
  let files = 0;
  try {
    for await (const entry of tar) {
      signal.throwIfAborted();
      const { header } = entry;
      const names = namesOf(header.name);
      if (options.top !== undefined && names.length > 0) names[0] = options.top;
      if (names.length > 0) {
        if (options.accepts?.(names.join('/')) === false)
          throw new TaskOrgError(
            'invalid_input',
            `the archive holds ${names.join('/')}, which is no part of this data`,
          );
        const path = await place(dir, names, header.type);
        await make(entry as AsyncIterable<Uint8Array>, header, dir, path, options);
        if (isRoot && header.type !== 'symlink') {
          const { uid, gid } = options.owner === 'kept' ? { uid: header.uid ?? 0, gid: header.gid ?? 0 } : owner;
          await chown(path, uid, gid);
        }
        if (header.type === 'file' || header.type === 'directory') await chmod(path, (header.mode ?? 0o644) & 0o7777);
        if (header.type !== 'directory') files++;
      }
      entry.resume();
    }
  } catch (cause) {
    input.destroy();
    if (cause instanceof TaskOrgError || signal.aborted || (cause as NodeJS.ErrnoException).errno !== undefined)
      throw cause;
    throw new TaskOrgError('invalid_input', 'this is no tar archive, or not all of one', { cause });
  }
  return files;
}

function namesOf(path: string): string[] {
  const names = path.split('/').filter((name) => name !== '' && name !== '.');
  if (names.includes('..') || path.includes('\0'))
    throw new TaskOrgError('invalid_input', `the archive holds a name that leads out of it: ${path.slice(0, 200)}`);
  return names;
}

/** Where it goes, with real directories all the way; what stands there gives way unless both are directories, to a file once that is complete. */
async function place(dir: string, names: readonly string[], type: Header['type']): Promise<string> {
  let at = dir;
  for (const name of names.slice(0, -1)) {
    at = join(at, name);
    const there = await lstat(at).catch(() => undefined);
    if (there === undefined) await mkdir(at, 0o755);
    else if (!there.isDirectory())
      throw new TaskOrgError('refused', `${names.join('/')} cannot be written: ${name} is no directory there`);
  }
  const path = join(at, names.at(-1) as string);
  const there = await lstat(path).catch(() => undefined);
  if (there?.isDirectory() === true && type !== 'directory')
    throw new TaskOrgError('refused', `${names.join('/')} is a directory there, and a file in the archive`);
  const isFile = type === 'file' || type === 'contiguous-file';
  if (there !== undefined && !there.isDirectory() && !isFile) await rm(path);
  return path;
}

async function make(
  content: AsyncIterable<Uint8Array>,
  { type, name, linkname, mtime }: Header,
  dir: string,
  path: string,
  { top }: UnpackOptions,
): Promise<void> {
  switch (type) {
    case 'directory':
      await mkdir(path, { recursive: true });
      return;
    case 'symlink':
      await symlink(linkname ?? '', path);
      return;
    case 'link': {
      const names = namesOf(linkname ?? '');
      if (top !== undefined && names.length > 0) names[0] = top;
      await link(await existing(dir, names), path);
      return;
    }
    case 'file':
    case 'contiguous-file': {
      // An archive that breaks off leaves no truncated file under the real name.
      const partial = join(dirname(path), `.task-org-${randomBytes(6).toString('hex')}.partial`);
      const file = await open(partial, 'wx', 0o600);
      try {
        try {
          for await (const piece of content) await file.writeFile(piece);
        } finally {
          await file.close();
        }
        if (mtime != null) await utimes(partial, mtime, mtime);
        await rename(partial, path);
      } catch (error) {
        await rm(partial, { force: true });
        throw error;
      }
      return;
    }
    default:
      throw new TaskOrgError('invalid_input', `the archive holds ${name}, which is neither file, directory nor link`);
  }
}

/** A file that is there, reached through real directories only. */
async function existing(dir: string, names: readonly string[]): Promise<string> {
  let at = dir;
  for (const [i, name] of names.entries()) {
    at = join(at, name);
    const there = await lstat(at).catch(() => undefined);
    if (i === names.length - 1 ? there?.isFile() : there?.isDirectory()) continue;
    throw new TaskOrgError('invalid_input', `the archive links to ${names.join('/')}, which is no file in it`);
  }
  return at;
}

import { createHash } from 'node:crypto';
import { createReadStream } from 'node:fs';
import { lstat, readdir, readlink } from 'node:fs/promises';
import { join } from 'node:path';
import { TaskOrgError } from '../../model/errors.ts';

const MAX_ENTRIES = 200_000;
export const DIRECTORY = 'directory';

export interface Entry {
  /** DIRECTORY, `link:TARGET` or `file:SHA256`. */
  readonly content: string;
  readonly mode: number;
}

/** By relative path, parents first; '' is the root, which may be a file. */
export type Manifest = Map<string, Entry>;

/** Undefined if nothing is there, or a socket, pipe or device. Does not follow a link. */
export async function readEntry(path: string, signal?: AbortSignal): Promise<Entry | undefined> {
  const stat = await lstat(path).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT') throw error;
  });
  if (stat === undefined) return undefined;
  const mode = stat.mode & 0o7777;
  if (stat.isDirectory()) return { content: DIRECTORY, mode };
  if (stat.isSymbolicLink()) return { content: `link:${await readlink(path)}`, mode: 0 };
  if (!stat.isFile()) return undefined;
  const sum = createHash('sha256');
  for await (const chunk of createReadStream(path, { signal })) sum.update(chunk as Buffer);
  return { content: `file:${sum.digest('base64')}`, mode };
}

export async function readManifest(root: string, signal?: AbortSignal): Promise<Manifest> {
  const manifest: Manifest = new Map();
  const visit = async (path: string): Promise<void> => {
    const entry = await readEntry(join(root, path), signal);
    if (entry === undefined) return;
    if (manifest.set(path, entry).size > MAX_ENTRIES)
      throw new TaskOrgError('invalid_input', `${root} has more than ${MAX_ENTRIES} files`, {
        hint: 'put them into the image or a named volume',
      });
    if (entry.content !== DIRECTORY) return;
    for (const name of (await readdir(join(root, path))).sort()) await visit(join(path, name));
  };
  await visit('');
  return manifest;
}

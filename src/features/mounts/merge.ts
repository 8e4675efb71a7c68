import { chmod, lchown, lstat, mkdir, open, readdir, rename, rm, rmdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { DIRECTORY, type Entry, type Manifest, readEntry, readManifest } from './manifest.ts';

// A three-way merge by file: what was delivered before, what the project has now, and what is in the mount. Nothing else may
// write to the mount meanwhile. Repeating it after a crash is safe.

export interface Conflict {
  readonly path: string;
  /** The project's content; null if the project deleted it. */
  readonly wanted: string | null;
}

const BLOCKED = 'blocked';

const parentsOf = (path: string): string[] =>
  path === '' ? [] : path.split('/').map((_, i, names) => names.slice(0, i).join('/'));

/** Never looks through a link: the application may have put one in place of a directory. */
export async function contentAt(root: string, path: string): Promise<string | undefined> {
  for (const parent of parentsOf(path)) {
    const entry = await readEntry(join(root, parent));
    if (entry?.content !== DIRECTORY) return entry && BLOCKED;
  }
  return (await readEntry(join(root, path)))?.content;
}

/** Moves the project's changes from `incoming` into `mount`. Returns the base of the next merge. */
export async function mergeFiles(
  { incoming, mount, writable }: { readonly incoming: string; readonly mount: string; readonly writable: boolean },
  base: Manifest,
  signal: AbortSignal,
): Promise<{ delivered: Manifest; conflicts: Conflict[] }> {
  const next = await readManifest(incoming, signal);
  const conflicts: Conflict[] = [];
  if ((await readEntry(mount)) === undefined) {
    await rename(incoming, mount);
    return { delivered: next, conflicts };
  }
  // Another checkout often lacks a data directory. That is no order to delete the data.
  if (writable && next.size === 1 && next.get('')?.content === DIRECTORY) return { delivered: base, conflicts };
  const delivered = new Map(base);
  const touched = new Set<string>();
  const deleted = [...base].filter(([path]) => !next.has(path)).sort(([a], [b]) => b.length - a.length);
  // What the application wrote may depend on files that it did not change, as in a database.
  const mayDelete = deleted.length > 0 && (!writable || (await isUnchanged(mount, '', [base, next])));
  for (const [path, { content }] of deleted) {
    const found = await contentAt(mount, path);
    if (found === undefined || (mayDelete && found === content && (await remove(join(mount, path), found))))
      delivered.delete(path);
    else conflicts.push({ path, wanted: null });
    touched.add(path);
  }
  for (const [path, entry] of next) {
    signal.throwIfAborted();
    const before = base.get(path);
    if (before?.content === entry.content && before.mode === entry.mode) continue;
    if (await deliver(incoming, mount, path, entry, before)) delivered.set(path, entry);
    else conflicts.push({ path, wanted: entry.content });
    touched.add(path);
  }
  for (const dir of new Set([...touched].flatMap(parentsOf)))
    if ((await contentAt(mount, dir)) === DIRECTORY) await sync(join(mount, dir));
  await sync(dirname(mount));
  return { delivered, conflicts };
}

/** Whether everything at and below `path` came from the project. */
async function isUnchanged(mount: string, path: string, versions: readonly Manifest[]): Promise<boolean> {
  const found = (await readEntry(join(mount, path)))?.content;
  if (found !== DIRECTORY) return versions.some((version) => version.get(path)?.content === found);
  for (const name of await readdir(join(mount, path)))
    if (!(await isUnchanged(mount, join(path, name), versions))) return false;
  return true;
}

/** False if that would overwrite what the application wrote. */
async function deliver(incoming: string, mount: string, path: string, entry: Entry, before?: Entry): Promise<boolean> {
  const [from, to] = [join(incoming, path), join(mount, path)];
  const found = await contentAt(mount, path);
  if (found === entry.content || (entry.content === before?.content && found !== BLOCKED)) {
    if (before !== undefined && found === entry.content && !found.startsWith('link:')) await chmod(to, entry.mode);
    return true;
  }
  if (found !== undefined && found !== before?.content) return false;
  // Entry points often take ownership of their files.
  const owner = await lstat(found === undefined ? from : to);
  const changesKind = found !== undefined && (found === DIRECTORY || entry.content === DIRECTORY);
  if (changesKind && !(await remove(to, found))) return false;
  await mkdir(entry.content === DIRECTORY ? to : dirname(to), { recursive: true });
  if (entry.content.startsWith('file:')) await sync(from);
  if (entry.content === DIRECTORY) await chmod(to, entry.mode);
  else await rename(from, to);
  if (process.getuid?.() === 0) await lchown(to, owner.uid, owner.gid);
  return true;
}

/** False for a directory that is not empty. */
async function remove(path: string, content: string): Promise<boolean> {
  if (content === DIRECTORY && (await readdir(path)).length > 0) return false;
  await (content === DIRECTORY ? rmdir(path) : rm(path));
  return true;
}

async function sync(path: string): Promise<void> {
  const handle = await open(path, 'r');
  await handle.sync().finally(() => handle.close());
}

import { unlinkSync } from 'node:fs';
import { noSuchPath } from '#model/data-paths.ts';
import { membersOf, within } from '#model/databases.ts';
import { hasErrno } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import type { Difference } from '#model/snapshot-paths.ts';
import { closing } from '../snapshots/closing.ts';
import { Directories } from '../snapshots/directories.ts';
import { dataBytes, type Entry, firstPathOf, splitPath, targetOf } from '../snapshots/index-reader.ts';
import { treeEntry } from '../snapshots/reading.ts';
import {
  type FileStat,
  flushFilesystem,
  linkTarget,
  makeHardLink,
  moveFile,
  namesIn,
  setMode,
  statAt,
} from '../snapshots/system-calls.ts';
import { databasesAt } from './databases.ts';
import { PLANNED_PER_KIND } from './queries.ts';
import { endOf, keyOf, pathIn, type SnapshotReader } from './snapshot-reader.ts';

// Adds a snapshot's entries to a directory that an application is using. They are restored into a private directory on the same
// file system, and then moved to their names. The application controls every name in its directory, so each folder is opened from
// its parent, and no call there follows a link, replaces a file or changes metadata.

const BLOCK_BYTES = 4096;

export interface LivePart {
  readonly directory: string;
  /** When the snapshot that it is compared with was taken. */
  readonly atMs: number;
}

export interface Missing {
  /** The number of entries that the directory lacks, and the first of them. */
  readonly added: number;
  readonly items: Difference[];
  /** The space that they need. */
  readonly bytes: number;
  /** The first of the entries that exist in another version. */
  readonly kept: string[];
  /** Whether the directory has the path itself. */
  readonly exists: boolean;
  /** Whether an entry that looks equal was changed after the snapshot, so that only its content could tell. */
  readonly isUnsure: boolean;
  readonly touchesDatabase: boolean;
}

const looksEqual = (entry: Entry, stat: FileStat, target: string | undefined): boolean =>
  (['kind', 'mode', 'uid', 'gid'] as const).every((key) => entry[key] === stat[key]) &&
  (entry.kind !== 'link' || target === targetOf(entry)) &&
  (entry.kind !== 'file' || (['size', 'mtime', 'mtimeNs'] as const).every((key) => entry[key] === stat[key]));

/**
 * Compares a path of `source` with the part's live directory, and reads no content. `newest` only helps to
 * recognise databases. `isWanted` selects the missing entries and the folders above them.
 */
export async function findMissing(
  source: SnapshotReader,
  newest: SnapshotReader,
  path: string,
  { directory, atMs }: LivePart,
): Promise<{ readonly missing: Missing; readonly isWanted: (inPart: string) => boolean }> {
  const part = await source.part(path);
  const top = pathIn(part.name, path);
  if ((await part.get(top)) === undefined) throw noSuchPath(path);
  const live = new Directories(directory);
  const statOf = (inPart: string): FileStat | undefined => {
    const [parent, name] = splitPath(inPart);
    const fd = live.existing(parent);
    return fd === undefined ? undefined : statAt(fd, name);
  };
  try {
    const databases = await databasesAt([source, newest], path, (one) => statOf(one)?.kind === 'file');
    const isInDatabase = within(databases.flatMap(membersOf));
    const found = { added: 0, items: [] as Difference[], bytes: 0, kept: [] as string[] };
    const flags = { exists: statOf(top) !== undefined, isUnsure: false, touchesDatabase: isInDatabase(path) };
    const wanted = new Set<string>();
    let blocked = '/';
    for (let above = top; above !== '';) {
      [above] = splitPath(above);
      if ((statOf(above)?.kind ?? 'directory') !== 'directory') blocked = above;
    }
    if (blocked !== '/') found.kept.push(`${part.name}/${printable(blocked)}`);
    for await (const file of part.range(keyOf(top), endOf(top))) {
      if (file.entry.path.startsWith(`${blocked}/`)) continue;
      const stat = statOf(file.entry.path);
      const isLinked = stat === undefined && file.entry.kind === 'same' && wanted.has(firstPathOf(file.entry));
      const { entry, rows } = isLinked ? file : await part.withContent(file);
      const view = treeEntry(part.name, file.entry);
      if (stat === undefined) {
        for (let at = entry.path; !wanted.has(at); [at] = splitPath(at)) wanted.add(at);
        if (found.added++ < PLANNED_PER_KIND) found.items.push({ ...view, change: 'added' });
        found.bytes += BLOCK_BYTES + rows.reduce((sum, row) => sum + dataBytes(row), 0);
        flags.touchesDatabase ||= isInDatabase(view.path);
        continue;
      }
      const target = stat.kind === 'link' ? linkTarget(live.fd(entry.directory), entry.name) : undefined;
      if (!looksEqual(entry, stat, target) && found.kept.length < PLANNED_PER_KIND) found.kept.push(view.path);
      if (entry.kind === 'directory' && stat.kind !== 'directory') blocked = entry.path;
      flags.isUnsure ||= stat.kind === 'file' && stat.ctime * 1000 + stat.ctimeNs / 1e6 >= atMs;
    }
    return { missing: { ...found, ...flags }, isWanted: (inPart) => wanted.has(inPart) };
  } finally {
    live.close();
  }
}

/** False if the name is taken. */
function moveIfFree(from: number, into: number, name: string, isFolder: boolean): boolean {
  try {
    // Not every file system has RENAME_NOREPLACE. A hard link never replaces anything, and a folder could replace only an empty
    // folder that was made between these two calls.
    if (statAt(into, name) !== undefined) return false;
    if (isFolder) moveFile(from, name, into, name);
    else {
      makeHardLink(from, name, into, name);
      unlinkSync(Buffer.from(`/proc/self/fd/${from}/${name}`, 'latin1'));
    }
    return true;
  } catch (error) {
    // ENOENT: the application has removed the folder.
    if (hasErrno(error, 'EEXIST', 'ENOTEMPTY', 'ENOTDIR', 'ENOENT')) return false;
    throw error;
  }
}

/**
 * Moves the flushed tree `staged` into `directory`, merging folders that both have, and flushes that. Returns the number of entries
 * that stayed behind because their names are taken, and the first of them as printable paths in the part.
 */
export function moveIn(staged: string, directory: string): { readonly left: number; readonly taken: string[] } {
  const result = { left: 0, taken: [] as string[] };
  closing(new Directories(staged), (from) =>
    closing(new Directories(directory), (live) => {
      const folders = [''];
      for (const folder of folders) {
        const [own, into] = [from.fd(folder), live.existing(folder)];
        setMode(own, '.', 0o700);
        for (const name of namesIn(own)) {
          const isFolder = statAt(own, name)?.kind === 'directory';
          if (into !== undefined && moveIfFree(own, into, name, isFolder)) continue;
          const path = folder === '' ? name : `${folder}/${name}`;
          if (isFolder) folders.push(path);
          if (isFolder && into !== undefined && statAt(into, name)?.kind === 'directory') continue;
          if (result.left++ < PLANNED_PER_KIND) result.taken.push(printable(path));
        }
      }
      flushFilesystem(live.fd(''));
    }),
  );
  return result;
}

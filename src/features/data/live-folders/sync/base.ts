import { databasesAmong, evidenceFor, membersOf, sqliteFiles } from '#model/databases.ts';
import {
  type Base,
  type Entries,
  type Entry,
  isUnread,
  type Pair,
  parentOf,
  sameContent,
  type Trees,
} from './entries.ts';
import { SMALL_FOLDER } from './model.ts';

// Decides what the planner takes for the last agreement, where the two trees have none or the host's tree is another one. Pure.

/**
 * The base of a folder's first pass. The cluster got the host's files at `copiedAt`, so where the two differ, the volume's version of an
 * older file is the later one. A newer file is an edit, which is a conflict if the volume's file is newer too.
 */
export function firstBase({ host, volume }: Trees, copiedAt = 0): Map<string, Pair> {
  const base = new Map<string, Pair>();
  /** A directory that was moved here has a new ctime, and its files have not. */
  const isInNewDirectory = (path: string): boolean => {
    const parent = parentOf(path);
    return parent !== '' && !volume.has(parent) && (!base.has(parent) || isInNewDirectory(parent));
  };
  for (const [path, entry] of [...host].sort(([a], [b]) => a.length - b.length)) {
    const found = volume.get(path);
    if (entry.kind === 'other' || isUnread(entry)) continue;
    if (found && sameContent(entry, found)) base.set(path, { host: entry, volume: found, writer: 'unknown' });
    else if (entry.ctimeMs < copiedAt && !isInNewDirectory(path))
      base.set(path, { host: entry, volume: { ...entry, stamp: '' }, writer: 'unknown' });
    else if (found?.kind === 'file' && !isUnread(found) && found.mtimeMs < copiedAt)
      base.set(path, { host: { ...found, stamp: '' }, volume: found, writer: 'unknown' });
  }
  if (!host.has('')) for (const [path, entry] of volume) base.set(path, { volume: entry, writer: 'unknown' });
  return base;
}

/**
 * The base after the host's directory was replaced by another, as by `rm -rf dist; mkdir dist`. The application's files are not
 * deleted for missing there. If the whole project is another copy, neither are those of unknown origin, and a different version of
 * an application's file is a conflict.
 */
export function afterReplacement(base: Base, host: Entries, isOtherProject: boolean): Map<string, Pair> {
  return new Map(
    [...base].map(([path, pair]) => {
      const { volume, writer } = pair;
      const found = host.get(path);
      const isLost =
        found === undefined
          ? writer === 'volume' || (writer === 'unknown' && isOtherProject)
          : writer === 'volume' && isOtherProject && !sameContent(found, pair.host);
      return [path, isLost ? { volume, writer } : pair];
    }),
  );
}

/** The base with which the host gets every file that it lacks. */
export function forRefill(base: Base, host: Entries): Map<string, Pair> {
  return new Map(
    [...base].map(([path, pair]) => [path, host.has(path) ? pair : { volume: pair.volume, writer: pair.writer }]),
  );
}

const PLACEHOLDER = /(^|\/)\.(gitkeep|gitignore|keep)$/;

/** Lists the files and links of a tree, without those that only keep a directory in git. */
export function* realFiles(entries: Entries): Generator<[string, Entry]> {
  for (const [path, entry] of entries)
    if ((entry.kind === 'file' || entry.kind === 'link') && !PLACEHOLDER.test(path)) yield [path, entry];
}

export function isLarge(entries: Entries): boolean {
  const sizes = [...realFiles(entries).map(([, { sizeBytes }]) => sizeBytes)];
  return sizes.length > SMALL_FOLDER.files || sizes.reduce((sum, size) => sum + size, 0) > SMALL_FOLDER.sizeBytes;
}

/** Returns the paths of each database in a tree. A path may be a directory, or a journal that does not exist now. */
export function databasesOf(entries: Entries): string[][] {
  // The search takes no database at the top of its paths, so they get a common directory.
  const evidence = new Map<string, boolean>();
  const files: string[][] = [];
  for (const [path, { kind, isDatabase }] of entries) {
    if (evidenceFor(`top/${path}`).length > 0) evidence.set(`top/${path}`, kind === 'directory');
    if (isDatabase) files.push(sqliteFiles(path));
  }
  const found = databasesAmong(evidence).map((database) =>
    membersOf(database).map((path) => path.slice('top/'.length)),
  );
  return [...found, ...files];
}

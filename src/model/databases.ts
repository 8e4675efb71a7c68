import { type Static, Type } from 'typebox';
import { TaskOrgError } from './errors.ts';

// Recognises databases by the names of their files. Files of one database that are of different times are usually corrupt.

export const Database = Type.Object({
  engine: Type.String({ description: 'such as SQLite' }),
  path: Type.String({ description: 'its folder, or the main file of an SQLite database' }),
  files: Type.Array(Type.String(), { description: 'what belongs together, in the snapshot or the present data' }),
  isPartial: Type.Boolean({ description: 'the restore would leave some of it as it is now' }),
});
export type Database = Static<typeof Database>;
export type FoundDatabase = Omit<Database, 'isPartial'>;

/** A folder with all of an engine's names is a database. A name that ends in `-` is a prefix. */
const FOLDERS: Readonly<Record<string, readonly string[]>> = {
  PostgreSQL: ['PG_VERSION'],
  'MySQL or MariaDB': ['ibdata1'],
  MongoDB: ['WiredTiger'],
  'LevelDB or RocksDB': ['CURRENT', 'MANIFEST-'],
  Redis: ['appendonly.aof.manifest'],
  etcd: ['snap', 'wal'],
  Prometheus: ['chunks_head', 'wal'],
};
const MARKERS = new Set(Object.values(FOLDERS).flat());
const SQLITE = 'SQLite';
/** The suffix of the directory that has the journal of a database which is mounted as one file. Backups contain it. */
export const JOURNAL_DIRECTORY = '-task-org';
/** The name under which it is mounted in that directory. */
export const LINKED_DATABASE = 'database';
/** In the order of their bytes. */
const SIDE_FILES = ['-journal', '-shm', JOURNAL_DIRECTORY, '-wal'];
/** Windows leaves a Thumbs.db in folders of photos. */
const SQLITE_NAME = /(?<!\/Thumbs)\.(db|sqlite3?)$/;

export const hasSqliteName = (path: string): boolean => SQLITE_NAME.test(path);

const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')));
const markerOf = (path: string): string => path.slice(path.lastIndexOf('/') + 1).replace(/^(MANIFEST-)\d+$/, '$1');
const mainFileOf = (path: string): string => path.replace(/(?<=[^/])-(journal|shm|task-org|wal)$/, '');
export const sqliteFiles = (main: string): string[] => [main, ...SIDE_FILES.map((suffix) => main + suffix)];

/** Every path that is or may become a part of the database. */
export const membersOf = ({ engine, path }: FoundDatabase): string[] =>
  engine === SQLITE ? sqliteFiles(path) : [path];

/** The paths whose presence decides whether this entry marks a database. Empty for most names. */
export function evidenceFor(path: string): string[] {
  if (MARKERS.has(markerOf(path))) return [path];
  return mainFileOf(path) !== path || SQLITE_NAME.test(path) ? sqliteFiles(mainFileOf(path)) : [];
}

/** The paths, or with a final `-` prefixes, whose presence decides whether `path` is a part of a database. */
export function evidenceAround(path: string): string[] {
  const found = sqliteFiles(mainFileOf(path));
  for (let folder = parentOf(path); folder !== ''; folder = parentOf(folder))
    found.push(...[...MARKERS].map((name) => `${folder}/${name}`));
  return found;
}

/** The databases that these existing entries show, given as path and whether it is a folder. One inside another is left out. */
export function databasesAmong(entries: ReadonlyMap<string, boolean>): FoundDatabase[] {
  const found = new Map<string, FoundDatabase>();
  const markers = new Set([...entries.keys()].map((path) => `${parentOf(path)}/${markerOf(path)}`));
  for (const entry of entries.keys()) {
    const [folder, main] = [parentOf(entry), mainFileOf(entry)];
    for (const [engine, names] of Object.entries(FOLDERS))
      if (names.every((name) => markers.has(`${folder}/${name}`)))
        found.set(folder, { engine, path: folder, files: [folder] });
    const files = sqliteFiles(main).filter((one) => entries.get(one) === (one === main + JOURNAL_DIRECTORY));
    if (files.length > 0 && (SQLITE_NAME.test(main) || (files[0] === main && files.length > 1)))
      found.set(main, { engine: SQLITE, path: main, files });
  }
  const isInOne = within(found.keys());
  return [...found.values()].filter(({ path }) => !isInOne(parentOf(path)));
}

/** Returns a test of whether a path is one of `tops` or inside one. */
export function within(tops: Iterable<string>): (path: string) => boolean {
  const all = new Set(tops);
  return (path) => {
    for (let at = path; at !== '' && all.size > 0; at = parentOf(at)) if (all.has(at)) return true;
    return all.has('');
  };
}

/** The scope of a restore that takes these databases whole. The paths in `exact` become as in the snapshot, or are deleted. */
export function withWholeDatabases(path: string, databases: readonly FoundDatabase[]) {
  const outer = databases.find((one) => within(membersOf(one))(path));
  return { path: outer?.path ?? path, exact: databases.flatMap(membersOf) };
}

function describeMixture(databases: readonly Database[]): string | undefined {
  const [first, ...others] = databases.filter(({ isPartial }) => isPartial);
  if (first === undefined) return undefined;
  const names = first.files.map((path) => path.slice(path.lastIndexOf('/') + 1)).join(', ');
  const what = `the ${first.engine} database ${first.engine === SQLITE ? `that consists of ${names}` : `in the folder ${names}`}`;
  const more = others.length > 0 ? `, and in ${others.length} more` : '';
  return `this mixes files of two times in ${what}${more}, which can corrupt it`;
}

/** For a plan: one warning if it takes only a part of any database. `remedy` says how to take all of it. */
export function databaseWarnings(databases: readonly Database[], remedy: string): string[] {
  const mixture = describeMixture(databases);
  return mixture === undefined ? [] : [`${mixture}; ${remedy}`];
}

/** Throws refused if a restore or a copy takes only a part of any database. `remedy` says how to take all of it. */
export function expectWholeDatabases(databases: readonly Database[], remedy: string): void {
  const mixture = describeMixture(databases);
  if (mixture === undefined) return;
  throw new TaskOrgError('refused', `nothing was changed: ${mixture}`, {
    hint: `${remedy}; or add --part-of-database to risk it`,
  });
}

/** The help of that flag, and of its field in requests. */
export const PART_OF_DATABASE = 'take only a part of a database, which can corrupt it';

import { closeSync, existsSync, openSync, readSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';

// Recognizes single files of databases. The file server loads this, so it imports nothing else.

export const SQLITE = Buffer.from('SQLite format 3\0');
/** Files of SQLite, PostgreSQL, MySQL, MongoDB, Redis, LMDB, LevelDB and their like. */
export const NAMES =
  /(?<!^Thumbs)\.(db|sqlite3?|rdb|aof|mdb|ibd|wt|bolt)$|^(PG_VERSION|ibdata1|WiredTiger|MANIFEST-\d+)$/;

/** Returns byte 18 of an SQLite header: 1 with a rollback journal, 2 with a write-ahead log. Returns undefined for other files. */
export function sqliteVersion(path: string): number | undefined {
  const [head, fd] = [Buffer.alloc(19), openSync(path, 'r')];
  try {
    return readSync(fd, head) >= SQLITE.length && head.indexOf(SQLITE) === 0 ? head[18] : undefined;
  } finally {
    closeSync(fd);
  }
}

/** Each of these files marks the data directory of a database server. */
const MARKERS = ['PG_VERSION', 'ibdata1', 'WiredTiger'];

/** Judges a path below `root` by its name and its parent directories. A server's `.conf` files do not count as data. */
export function isPartOfDatabase(path: string, root: string): boolean {
  if (NAMES.test(basename(path).replace(/(-wal|-shm|-journal|\.manifest)$/, '')) || basename(path) === 'appendonlydir')
    return true;
  for (let above = path; !path.endsWith('.conf') && above.length > dirname(root).length; above = dirname(above))
    if (MARKERS.some((name) => existsSync(join(above, name)))) return true;
  return false;
}

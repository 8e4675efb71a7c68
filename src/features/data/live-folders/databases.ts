import { readdirSync } from 'node:fs';
import { basename, join } from 'node:path';
import { hasErrno } from '#model/errors.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import { NAMES, sqliteVersion } from './database-files.ts';

const MAX_EXAMINED = 1000;

export { isPartOfDatabase } from './database-files.ts';

/** A folder with a database should not become a live folder, because file locks would not reach the application. */
export const holdsDatabase = (root: string): boolean =>
  holdsFile(root, (path) => NAMES.test(basename(path)) || sqliteVersion(path) !== undefined);

export const holdsSqliteWithoutWal = (root: string): boolean => holdsFile(root, (path) => sqliteVersion(path) === 1);

/** Searches breadth first, and gives up after `MAX_EXAMINED` entries. */
function holdsFile(root: string, matches: (path: string) => boolean): boolean {
  let examined = 0;
  const directories = [root];
  for (const directory of directories)
    try {
      for (const entry of mayHangAt(directory) ? [] : readdirSync(directory, { withFileTypes: true })) {
        const path = join(directory, entry.name);
        if (++examined > MAX_EXAMINED) return false;
        if (entry.isDirectory()) directories.push(path);
        else if (entry.isFile() && matches(path)) return true;
      }
    } catch (error) {
      // A database server usually closes its directory to other users.
      if (hasErrno(error, 'EACCES')) return true;
    }
  return false;
}

import { constants } from 'node:fs';
import { chmod, copyFile, lstat, open, rename, rm, stat } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { hasSqliteName, JOURNAL_DIRECTORY, LINKED_DATABASE } from '#model/databases.ts';
import { ignoreEnoent } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { END_BYTES, headerBlock, longNames, TYPES, utf8 } from '#model/tar.ts';
import { cleanPath, hostMountTargets, tmpfsPath } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { syncDirectory } from '../data-dir/data-dir.ts';
import { resolveSubPath, withOpened } from '../data-dir/sub-path.ts';
import type { EngineApi } from './engine-api.ts';
import { readableLayerOf } from './own-files.ts';

// SQLite keeps its journal beside the database, so a database that is bound as one file would have its latest commits in the
// container. A volume at the file's folder would hide what later images have there, which is often the application itself.
//
// Instead the file is mounted inside a directory of its own volume, and a symbolic link takes its place. SQLite resolves the link
// and creates the journal in that directory.

const MOUNTED_BELOW = '/.task-org';
const MAGIC = 'SQLite format 3\0';
/** Without `-shm`, which SQLite rebuilds. */
const JOURNALS = ['-journal', '-wal'];

export interface DatabaseLink {
  /** Where the service expects the file. */
  readonly path: string;
  /** Where it is mounted. */
  readonly target: string;
  /** The directory of this machine that is mounted around it. */
  readonly journals: string;
}

/** Undefined unless `subPath` is a SQLite database whose journal would be in the container. `mounts`: all of its volumes' paths. */
export async function planDatabaseLink(
  spec: TaskSpec,
  { path, subPath, volume }: { readonly path: string; readonly subPath: string; readonly volume: string },
  mounts: readonly string[],
): Promise<DatabaseLink | undefined> {
  const all = [...mounts, ...hostMountTargets(spec), ...(spec.tmpfs ?? []).map(tmpfsPath)].map(cleanPath);
  const hasPlace = all.some((mount) => isWithin(dirname(path), mount) || mount === `${path}-wal`);
  const source = await resolveSubPath(volume, subPath);
  if (hasPlace || spec.readOnly || !(await withOpened(source, (file) => isDatabase(file, path)))) return undefined;
  const journals = await resolveSubPath(volume, subPath + JOURNAL_DIRECTORY);
  // The service may run as any user.
  await withOpened(journals, (directory) => chmod(directory, 0o777));
  return { path, target: join(MOUNTED_BELOW, path, LINKED_DATABASE), journals };
}

/** An empty file, as `touch` makes one for a first start, is judged by its name. */
async function isDatabase(file: string, name: string): Promise<boolean> {
  const found = await stat(file);
  if (!found.isFile()) return false;
  if (found.size === 0) return hasSqliteName(name);
  const handle = await open(file);
  try {
    const { buffer } = await handle.read(Buffer.alloc(MAGIC.length), 0, MAGIC.length, 0);
    return buffer.toString('latin1') === MAGIC;
  } finally {
    await handle.close();
  }
}

/** For a container that has never started, and has got the files of its predecessor. */
export async function createDatabaseLinks(api: EngineApi, id: string, links: readonly DatabaseLink[]): Promise<void> {
  if (links.length === 0) return;
  const layer = await readableLayerOf(
    api,
    await api.call<{ Id: string }>({ method: 'GET', path: `/containers/${id}/json` }),
  );
  const entries: Uint8Array[] = [];
  for (const link of links) {
    // The service has put another file in the link's place.
    if (layer !== undefined && (await hasContent(layer + link.path))) continue;
    for (const suffix of layer === undefined ? [] : JOURNALS)
      await moveJournal(layer + link.path + suffix, link.journals, LINKED_DATABASE + suffix);
    const fields = {
      type: TYPES.link,
      name: utf8(link.path.slice(1)),
      link: utf8(link.target),
      sizeBytes: 0,
      mode: 0o777,
    };
    entries.push(...longNames(fields), headerBlock('gnu', fields));
  }
  async function* archive(): AsyncGenerator<Uint8Array> {
    yield Buffer.concat([...entries, new Uint8Array(END_BYTES)]);
  }
  await api.upload({ method: 'PUT', path: `/containers/${id}/archive`, query: { path: '/' } }, archive(), () => {});
}

/** False also if a part of the path is a symbolic link, which could lead out of the layer. */
const hasContent = (path: string): Promise<boolean> =>
  withOpened(path, (opened) => stat(opened)).then(
    (found) => found.isFile() && found.size > 0,
    () => false,
  );

/** Takes over a journal that a container left while the file was mounted directly, as under Docker before `adopt`. */
async function moveJournal(source: string, directory: string, name: string): Promise<void> {
  if (!(await hasContent(source))) return;
  await withOpened(directory, async (journals) => {
    // Then this one is older. Left in the container, it would be applied to the database after a later start.
    const isOutdated = (await lstat(join(journals, name)).catch(ignoreEnoent)) !== undefined;
    const incoming = join(journals, `${name}.incoming`);
    await rm(incoming, { force: true });
    await withOpened(source, (file) => copyFile(file, incoming, constants.COPYFILE_EXCL));
    const { uid, gid } = await stat(source);
    const handle = await open(incoming, constants.O_RDONLY | constants.O_NOFOLLOW);
    try {
      await handle.chown(uid, gid);
      await handle.sync();
    } finally {
      await handle.close();
    }
    await rename(incoming, join(journals, isOutdated ? `${name}.outdated` : name));
    await syncDirectory(journals);
  });
  await withOpened(dirname(source), (parent) => rm(join(parent, basename(source))));
}

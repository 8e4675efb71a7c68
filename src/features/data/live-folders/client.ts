import { constants } from 'node:fs';
import * as fs from 'node:fs/promises';
import { basename, dirname, join, relative } from 'node:path';
import { liveMounts } from '#adapters/host/mounts.ts';
import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { pollUntil } from '#driver/retry.ts';
import { hasCode, hasErrno, ignoreEnoent, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import { note, printWarnings } from '#terminal/output.ts';
import type { FolderView, MountRequest } from './model.ts';

// Turns a directory into a live folder. The command itself moves and copies the existing files, with the user's permissions.

const ROUTE = '/v1/live-folders';
const CONNECT = { everyMs: 100, timeoutMs: 20_000 };
/** A program may drop another file just after the directory was emptied. */
const ATTEMPTS = 5;

export const listFolders = async (client: ApiClient): Promise<FolderView[]> =>
  (await client.get<{ items: FolderView[] }>(ROUTE)).items;

/** Lists this machine's live folders. The peer is asked only if the mount table has any. */
export const mountedHere = async (client: ApiClient): Promise<FolderView[]> =>
  (client.isLocal && liveMounts().length > 0 && (await listFolders(client).catch(ignoreNotFound))) || [];

/** Resolves symbolic links, even if the directory is missing or is a mount that returns errors. */
export const realDirectory = (path: string): Promise<string> =>
  fs.realpath(path).catch(async () => join(await realDirectory(dirname(path)), basename(path)));

/** Throws unless the directory may become a live folder. */
export async function checkDirectory(
  client: ApiClient,
  directory: string,
  user: { readonly stack: string } | { readonly task: string },
): Promise<void> {
  if (!client.isLocal)
    throw new TaskOrgError('refused', 'a live folder needs the peer of this machine', {
      hint: 'run this on a machine of the cluster, without --host or a context',
    });
  await client.get(`${ROUTE}/check${queryString({ directory, ...user })}`);
}

/** Maps the relative path of each entry below `directory` to its version. Entries changed at or after `until` are left out. */
export async function listVersions(directory: string, until = Infinity): Promise<Map<string, string>> {
  const versions = new Map<string, string>();
  for (const entry of (await fs.readdir(directory, { recursive: true, withFileTypes: true }).catch(ignoreEnoent)) ??
    []) {
    const path = join(entry.parentPath, entry.name);
    const found = await fs.lstat(path).catch(ignoreEnoent);
    if (found && found.ctimeMs < until)
      versions.set(relative(directory, path), found.isDirectory() ? '' : `${found.ino} ${found.size} ${found.mtimeMs}`);
  }
  return versions;
}

interface MountOptions {
  readonly skipped?: ReadonlyMap<string, string>;
  readonly withheld?: readonly string[];
  readonly newMode?: number;
}

/**
 * Mounts a live folder, and delivers the directory's files except for the `skipped` versions. Nothing is overwritten, and the
 * originals stay in a sibling directory. `withheld` names the skipped files that the task lacks. A missing directory gets `newMode`.
 */
export async function mountFolder(
  client: ApiClient,
  request: MountRequest,
  { skipped, withheld = [], newMode = 0o755 }: MountOptions = {},
): Promise<void> {
  const { directory, task, path } = request;
  let aside: string | undefined;
  await fs.mkdir(directory, { recursive: true, mode: newMode });
  for (let attempt = 1; ; attempt++)
    try {
      await client.json('POST', ROUTE, request);
      break;
    } catch (error) {
      if (!hasCode(error, 'already_exists') || attempt === ATTEMPTS) {
        if (aside !== undefined) await moveEntries(aside, directory).then(() => fs.rmdir(aside as string));
        throw error;
      }
      aside ??= await fs.mkdtemp(`${directory}.before-live-`);
      if (attempt === 1) note(`${directory}: the files that it had are kept in ${aside}`);
      await moveEntries(directory, aside);
    }
  if (aside !== undefined) warnWithheld(directory, aside, withheld);
  const { isBind } = await untilConnected(client, request, aside);
  // `up` has delivered a bind's files already. A file that the task lacks was deleted since, or is from another checkout.
  if (aside !== undefined && isBind && skipped === undefined)
    warnWithheld(directory, aside, await missingFiles(aside, directory));
  else if (aside !== undefined) await deliver(aside, directory, skipped ?? new Map());
  note(`${directory} is live: it shows ${task}:${path}`);
}

function warnWithheld(directory: string, aside: string, names: readonly string[]): void {
  if (names.length > 0)
    printWarnings([
      `${directory}: these files may be outdated, and were not added to the cluster's: ${names.slice(0, 5).join(', ')}${names.length > 5 ? ', ...' : ''}; ` +
        `copy those that you want from ${aside} into the folder`,
    ]);
}

async function missingFiles(from: string, to: string): Promise<string[]> {
  const missing: string[] = [];
  for (const [name, version] of await listVersions(from))
    if (version && !(await fs.lstat(join(to, name)).catch(() => undefined))) missing.push(name);
  return missing;
}

export async function untilConnected(
  client: ApiClient,
  { directory, task }: MountRequest,
  aside?: string,
): Promise<FolderView> {
  let folder: FolderView | undefined;
  await pollUntil(async () => {
    folder = (await listFolders(client)).find((one) => one.directory === directory);
    return folder?.isConnected;
  }, CONNECT);
  if (!folder?.isConnected)
    throw new TaskOrgError('timeout', `${directory} is mounted, but gives errors for now: ${folder?.problem}`, {
      hint: aside
        ? `once task-org volume mounts shows it as connected, copy the files from ${aside}`
        : `task-org why ${task}`,
    });
  return folder;
}

async function moveEntries(from: string, to: string): Promise<void> {
  for (const name of await fs.readdir(from)) {
    const isTaken = await fs.lstat(join(to, name)).catch(ignoreEnoent);
    await fs.rename(join(from, name), join(to, isTaken ? `${Date.now()}-${name}` : name));
  }
}

async function deliver(from: string, to: string, skipped: ReadonlyMap<string, string>): Promise<void> {
  const problems: string[] = [];
  for (const [name, version] of await listVersions(from)) {
    if (skipped.get(name) === version) continue;
    const [source, target] = [join(from, name), join(to, name)];
    const found = await fs.lstat(source);
    try {
      await fs.mkdir(found.isDirectory() ? target : dirname(target), {
        recursive: true,
        ...(found.isDirectory() && { mode: found.mode }),
      });
      if (found.isSymbolicLink()) await fs.symlink(await fs.readlink(source), target);
      else if (found.isFile()) await fs.copyFile(source, target, constants.COPYFILE_EXCL);
    } catch (error) {
      const why = hasErrno(error, 'EEXIST')
        ? 'the task has a file of that name'
        : (error as NodeJS.ErrnoException).code;
      problems.push(`${source} was not delivered: ${why}`);
    }
  }
  printWarnings(problems);
}

/** `whereFilesAre` completes the message to the user, and says where the folder's files are now. */
export async function unmountFolder(client: ApiClient, directory: string, whereFilesAre: string): Promise<void> {
  await client.json('DELETE', ROUTE + queryString({ directory }));
  note(`${directory} is an ordinary, empty directory again; ${whereFilesAre}`);
}

export const unmountCommand = (directory: string): string => `task-org volume unmount ${quoteWord(directory)}`;
export { holdsDatabase, holdsSqliteWithoutWal, isPartOfDatabase } from './databases.ts';
export { flushFolders } from './sync/client.ts';
export { SMALL_FOLDER } from './sync/model.ts';

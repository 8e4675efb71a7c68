import { constants, existsSync } from 'node:fs';
import * as fs from 'node:fs/promises';
import { basename, dirname, join, relative } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { isRoot } from '#client/local-peer.ts';
import { queryString } from '#client/query-string.ts';
import { pollUntil } from '#driver/retry.ts';
import { hasCode, hasErrno, ignoreEnoent, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import { shortList } from '#model/short-list.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import { holdsDatabase } from './databases.ts';
import { type FolderView, isMount, type MountRequest } from './model.ts';

// Turns a directory into a live folder. The command itself moves and copies the existing files, with the user's permissions.

const ROUTE = '/v1/live-folders';
const CONNECT = { everyMs: 100, timeoutMs: 20_000 };
/** A program may drop another file just after the directory was emptied. */
const ATTEMPTS = 5;

/** With `quick`, the state of a folder that nobody has used is unknown. */
export const listFolders = async (client: ApiClient, quick?: true): Promise<FolderView[]> =>
  (await client.get<{ items: FolderView[] }>(ROUTE + queryString({ quick }))).items;

/** Lists this machine's live folders. A remote peer, or one that does not answer, has none. */
export const mountedHere = async (client: ApiClient): Promise<FolderView[]> =>
  (client.isLocal && (await listFolders(client, true).catch(ignoreUnavailable))) || [];

/** Resolves symbolic links, even if the directory is missing or is a mount that returns errors. */
export const realDirectory = (path: string): Promise<string> =>
  fs.realpath(path).catch(async () => join(await realDirectory(dirname(path)), basename(path)));

/** Throws unless the directory may become a live folder. */
export async function checkDirectory(
  client: ApiClient,
  directory: string,
  user: { readonly stack: string; readonly isBind: boolean } | { readonly task: string },
): Promise<void> {
  if (!client.isLocal)
    throw new TaskOrgError('refused', 'a live folder needs the peer of this machine', {
      hint: 'run this on a machine of the cluster, without --host or a context',
    });
  await client.get(`${ROUTE}/check${queryString({ directory, ...user })}`);
}

const entriesOf = async (directory: string): Promise<string[]> =>
  (await fs.readdir(directory, { recursive: true, withFileTypes: true })).map(({ parentPath, name }) =>
    relative(directory, join(parentPath, name)),
  );

/**
 * Mounts a task's directory, and delivers the files that the directory had. Nothing is overwritten, and the originals stay in a sibling
 * directory.
 */
export async function mountFolder(client: ApiClient, request: MountRequest): Promise<void> {
  const { directory, task, path } = request;
  let aside: string | undefined;
  await fs.mkdir(directory, { recursive: true, mode: 0o700 });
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
  const { isBind } = await untilConnected(client, request, aside);
  // `up` has delivered a bind's files already. A file that the task lacks was deleted since, or is from another checkout.
  if (aside !== undefined && isBind) warnWithheld(directory, aside, await missingFiles(aside, directory));
  else if (aside !== undefined) await deliver(aside, directory);
  note(`${directory} is live: it shows ${task}:${path}`);
}

/**
 * Keeps the path of a bind true from now on. The peer puts the files that have changed since `copiedAt` beside a mount. With
 * `deliversChanges`, the copy was made just now, and those of them that the volume lacks are moved into it.
 */
export async function makeLive(
  client: ApiClient,
  request: MountRequest,
  { deliversChanges }: { readonly deliversChanges: boolean },
): Promise<void> {
  const { directory } = request;
  const before = (await listFolders(client, true)).find((one) => one.directory === directory);
  if (before === undefined && isMount(request)) await fs.mkdir(directory, { recursive: true });
  const { items } = await client.json<{ items: FolderView[] }>('POST', ROUTE, request);
  const folder = items.find((one) => one.directory === directory);
  if (before === undefined && isMount(request)) note(`${directory} is live: it shows ${request.task}:${request.path}`);
  const { keptIn } = folder ?? {};
  if (keptIn === undefined || !existsSync(keptIn)) return;
  const isNew = keptIn !== before?.keptIn && deliversChanges && !holdsDatabase(keptIn);
  if (isNew && (await deliver(keptIn, directory))) await fs.rm(keptIn, { recursive: true });
  else warnWithheld(directory, keptIn, await filesOf(keptIn));
}

function warnWithheld(directory: string, aside: string, names: readonly string[]): void {
  if (names.length > 0)
    printWarnings([
      `${directory}: these files may be outdated, and were not added to the cluster's: ${shortList(names, 5)}; ` +
        `copy those that you want from ${aside} into the folder`,
    ]);
}

async function filesOf(directory: string): Promise<string[]> {
  const files: string[] = [];
  for (const name of await entriesOf(directory))
    if (!(await fs.lstat(join(directory, name))).isDirectory()) files.push(name);
  return files;
}

async function missingFiles(from: string, to: string): Promise<string[]> {
  const missing: string[] = [];
  for (const name of await filesOf(from))
    if (!(await fs.lstat(join(to, name)).catch(() => undefined))) missing.push(name);
  return missing;
}

async function untilConnected(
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

/** Copies the files that `to` lacks. Returns whether that was all of them. */
async function deliver(from: string, to: string): Promise<boolean> {
  const problems: string[] = [];
  for (const name of await entriesOf(from)) {
    const source = join(from, name);
    const target = join(to, name);
    const found = await fs.lstat(source);
    try {
      // The application can put a link to any path of the machine into its folder.
      if ((await fs.realpath(dirname(target))) !== dirname(target))
        throw Object.assign(new Error('a link'), { code: 'ELOOP' });
      if (found.isDirectory() && existsSync(target)) continue;
      if (found.isDirectory()) await fs.mkdir(target, found.mode);
      else if (found.isSymbolicLink()) await fs.symlink(await fs.readlink(source), target);
      else if (found.isFile()) await fs.copyFile(source, target, constants.COPYFILE_EXCL);
      else continue;
      if (isRoot()) await fs.lchown(target, found.uid, found.gid);
    } catch (error) {
      const why = hasErrno(error, 'EEXIST')
        ? 'the task has a file of that name'
        : (error as NodeJS.ErrnoException).code;
      problems.push(`${source} was not delivered: ${why}`);
    }
  }
  printWarnings(problems);
  return problems.length === 0;
}

/** `whereFilesAre` completes the message to the user, and says where the folder's files are now. Without it, nothing is printed. */
export async function unmountFolder(client: ApiClient, directory: string, whereFilesAre?: string): Promise<void> {
  const { mode } = (await listFolders(client, true)).find((one) => one.directory === directory) ?? {};
  const { keptIn } = await client.json<{ keptIn?: string }>('DELETE', ROUTE + queryString({ directory }));
  if (whereFilesAre === undefined) return;
  if (mode === 'synced') note(`${directory} keeps its files, and is no longer synchronized`);
  else note(`${directory} is an ordinary, empty directory again; ${whereFilesAre}`);
  if (keptIn !== undefined) note(`the files that it had before it became live are in ${keptIn}`);
}

/** Tells the folders of these volumes that have not been synchronized yet that the cluster got their files again. */
export async function renewPending(client: ApiClient, volumes: readonly string[], copiedAt: number): Promise<void> {
  for (const { isPending, directory, task, path, stack, volume = '', subPath, mode } of await mountedHere(client)) {
    if (!isPending || !volumes.includes(volume)) continue;
    await unmountFolder(client, directory);
    await client.json('POST', ROUTE, { directory, task, path, stack, volume, subPath, mode, copiedAt });
  }
}

/** Leaves the path as it was before it became live, with its outdated original. The call may be repeated. */
export const giveBack = (client: ApiClient, directory: string): Promise<unknown> =>
  client.json('DELETE', ROUTE + queryString({ directory, inPlace: true })).catch(ignoreNotFound);

export const removeOriginal = (client: ApiClient, directory: string): Promise<unknown> =>
  client.json('DELETE', `${ROUTE}/original${queryString({ directory })}`);

export const unmountCommand = (directory: string): string => `task-org volume unmount ${quoteWord(directory)}`;
export { requestFor } from './binds.ts';
export { holdsDatabase, holdsSqliteWithoutWal } from './databases.ts';
export { SMALL_FOLDER } from './sync/model.ts';

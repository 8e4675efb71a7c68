import { readdir, stat } from 'node:fs/promises';
import { basename, relative } from 'node:path';
import { liveMounts, readMounts } from '#adapters/host/mounts.ts';
import type { ApiClient } from '#client/api-client.ts';
import type { FolderLink } from '#core/state/adoptions.ts';
import { isMachinePath } from '#model/bind-imports.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { overlaps } from '#model/host-paths.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { OWNER_COMMAND } from '#model/task-mounts.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import { holdsDatabase, mountedHere } from '#features/data/live-folders/client.ts';
import type { TreeSize } from '../copy/mirror.ts';
import type { LocalPeer, SharedFolderList } from '../schemas.ts';
import { type BindContext, type Shareable, staysOnHost } from './bind-fates.ts';
import type { OtherUser } from './other-users.ts';
import { isBelow, isParentOfApplications, type PathUse } from './parents.ts';
import type { Machines } from './space.ts';

// Finds the folders and Docker volumes that a project shares with others. Each becomes a stack of its own, as ../README.md describes.

const MAX_NAME_LENGTH = 40;

export interface SharedFolder {
  /** The name of its stack, of that stack's task, and of the task's volume. */
  readonly name: string;
  readonly path: string;
  readonly dockerVolume?: string | undefined;
  /** It is set only for a folder that the cluster does not have yet. */
  readonly size?: TreeSize;
}

/** What the plans of one command have in common. */
export interface Batch {
  /** The projects that the command adopts. */
  readonly projects: readonly string[];
  /** This machine's shared folders. A plan adds those that it needs, so that later plans choose the same. */
  readonly folders: SharedFolder[];
}

export type Sharing = { readonly folder: SharedFolder; readonly link: FolderLink } | { readonly obstacle: string };

interface SharingContext extends Pick<BindContext, 'own' | 'others' | 'dataDir' | 'measure'> {
  readonly batch: Batch;
  /** The size of the largest folder that fits on two machines. */
  readonly roomBytes: number;
  /** Whether every machine's release has shared folders, and this peer can mount one. */
  readonly isSupported: boolean;
  readonly nameFor: (folder: Omit<SharedFolder, 'name'>) => Promise<string>;
}

/** A peer of 0.8.0 lacks the route. */
export const listSharedFolders = async (client: ApiClient): Promise<SharedFolderList['items']> =>
  (await client.get<SharedFolderList>('/v1/moves/folders').catch(ignoreNotFound))?.items ?? [];

/** A path has the files of a shared folder only while the folder is live there. */
export async function sharedFoldersHere(client: ApiClient): Promise<SharedFolder[]> {
  const mounted = await mountedHere(client);
  return (await listSharedFolders(client)).flatMap(({ name, dockerVolume }) =>
    mounted.flatMap(({ stack, directory }) => (stack === name ? { name, path: directory, dockerVolume } : [])),
  );
}

/** Returns the outermost folder that is mounted at or above `path`, if one project there uses what another writes. */
export function sharedRootOf(path: string, own: readonly PathUse[], others: readonly OtherUser[]): string | undefined {
  const all = [...own, ...others];
  const counted = others.filter(({ isRunning, project }) => isRunning || project !== undefined);
  const uses = [...own, ...counted].filter(({ realPath }) => realPath !== '');
  const [root] = uses
    .map(({ realPath }) => realPath)
    .filter((one) => isWithin(path, one) && !isParentOfApplications(one, all))
    .sort((a, b) => a.length - b.length);
  if (root === undefined) return undefined;
  const inside = uses.filter(({ realPath }) => isWithin(realPath, root));
  const ownerOf = (use: PathUse & { readonly who?: string }): string | undefined => use.project ?? use.who;
  const isShared = inside.some(
    (writer) =>
      // Docker's volume is one directory, also for projects that only read it.
      (writer.isWritten || writer.volume !== undefined) &&
      inside.some((use) => ownerOf(use) !== ownerOf(writer) && overlaps(use.realPath, writer.realPath)),
  );
  return isShared ? root : undefined;
}

/** Decides, by the path of each mount that others use too, which shared folder has it, or why none can. */
export async function planSharing(mounts: readonly Shareable[], given: SharingContext): Promise<Map<string, Sharing>> {
  // A Compose file names a volume without its directory.
  const withDirectory = <Use extends PathUse>(use: Use): Use => {
    const volume = mounts.find(({ dockerVolume }) => dockerVolume !== undefined && dockerVolume === use.volume);
    return volume === undefined ? use : { ...use, realPath: volume.realPath };
  };
  const ctx = { ...given, own: given.own.map(withDirectory), others: given.others.map(withDirectory) };
  const sharing = new Map<string, Sharing>();
  for (const mount of mounts.filter(({ chosen, isPerMachine }) => !staysOnHost(chosen) && !isPerMachine)) {
    const known = ctx.batch.folders.find(({ path }) => isWithin(mount.realPath, path));
    // By giving a volume a kind, the user separates it from the other projects.
    const isSeparated = mount.dockerVolume !== undefined && mount.chosen !== undefined;
    const found = known ?? (isSeparated ? undefined : await planFolder(mount, mounts, ctx));
    if (typeof found === 'string') sharing.set(mount.path, { obstacle: found });
    else if (found !== undefined) sharing.set(mount.path, { folder: found, link: linkTo(found, mount) });
  }
  return sharing;
}

const linkTo = ({ name, path }: SharedFolder, { dockerVolume, storedAs, realPath }: Shareable): FolderLink => ({
  source: dockerVolume ?? storedAs,
  ...(dockerVolume !== undefined && { isVolume: true }),
  folder: name,
  subPath: relative(path, realPath),
  hostPath: realPath,
});

/** Returns the new folder, or the obstacle to it, or undefined if the mount is not shared. */
async function planFolder(
  mount: Shareable,
  mounts: readonly Shareable[],
  ctx: SharingContext,
): Promise<SharedFolder | string | undefined> {
  const path = sharedRootOf(mount.realPath, ctx.own, ctx.others);
  if (path === undefined) return undefined;
  const obstacle = await obstacleToSharing(path, mounts, ctx);
  if (obstacle !== undefined) return obstacle;
  const size = await ctx.measure(path);
  const plannedBytes = ctx.batch.folders.reduce((sum, one) => sum + (one.size?.bytes ?? 0), 0);
  if (plannedBytes + size.bytes > ctx.roomBytes) return `there is no space for ${path} on two machines`;
  const dockerVolume = [...ctx.own, ...ctx.others].find((use) => use.realPath === path && use.volume)?.volume;
  const folder = { path, dockerVolume, size, name: await ctx.nameFor({ path, dockerVolume }) };
  ctx.batch.folders.push(folder);
  return folder;
}

async function obstacleToSharing(
  root: string,
  mounts: readonly Shareable[],
  { others, own, dataDir, batch, isSupported }: SharingContext,
): Promise<string | undefined> {
  const users = others.filter(({ realPath }) => realPath !== '' && isWithin(realPath, root));
  const parts = mounts.filter(({ realPath }) => isWithin(realPath, root));
  const isVolume = [...own, ...users].some(({ realPath, volume }) => realPath === root && volume !== undefined);
  if (!isSupported) return 'sharing it needs this release on every machine, and a peer that runs as root';
  if ((isMachinePath(root) && !isVolume) || parts.some(({ kind }) => kind === 'special'))
    return `${root} belongs to the machine`;
  if (dataDir !== undefined && isWithin(dataDir, root)) return "the peer's data directory is in it";
  const live = [...liveMounts(), ...batch.folders.map(({ path }) => path)].find((one) => overlaps(one, root));
  if (live !== undefined) return `${live} is a live folder already`;
  const adopted = users.find(({ isMoved, isTask }) => isMoved || isTask);
  if (adopted !== undefined) return `${adopted.project ?? adopted.who} is in the cluster already`;
  const table = readMounts();
  const inner = table.find(({ point }) => isBelow(point, root));
  if (inner !== undefined) return `a file system is mounted at ${inner.point}`;
  if (mayHangAt(root, table)) return `${root} is not on a local disk`;
  if (parts.some(({ isPerMachine }) => isPerMachine) || users.some(({ sharesMounts }) => sharesMounts))
    return 'a container mounts file systems in it';
  if (!(await stat(root).catch(() => undefined))?.isDirectory()) return `${root} is no directory`;
  const hasSocket = (await readdir(root, { withFileTypes: true })).some((entry) => entry.isSocket());
  const stays = users.find(
    ({ isWritten, isRunning, project = '' }) => isWritten && isRunning && !batch.projects.includes(project),
  );
  return stays && (hasSocket || holdsDatabase(root))
    ? `${stays.who} could not use a database or socket in it through a live folder; adopt them together with --all`
    : undefined;
}

/** Chooses a name that no stack or project has, unless that stack is an earlier attempt at the same folder. */
export async function chooseFolderName(
  client: ApiClient,
  peer: LocalPeer,
  { path, dockerVolume }: Omit<SharedFolder, 'name'>,
  { projects, folders }: Batch,
): Promise<string> {
  const { fetchAdoption, stackRoute } = await loadProjectTools();
  const words = (dockerVolume ?? basename(path)).toLowerCase().match(/[a-z0-9]+/g) ?? [];
  const usual = ['folder', ...words].join('-').slice(0, MAX_NAME_LENGTH).replace(/-$/, '');
  for (let number = 1; ; number++) {
    const name = number === 1 ? usual : `${usual}-${number}`;
    if (projects.includes(name) || folders.some((one) => one.name === name)) continue;
    const adoption = await fetchAdoption(client, name);
    if (adoption?.phase === 'adopted') continue;
    if (adoption?.node === peer.id && adoption.choices?.sharedFolder?.path === path) return name;
    if (adoption === undefined && (await client.get(stackRoute(name)).catch(ignoreNotFound)) === undefined) return name;
  }
}

/** The task that holds a shared folder's volume. */
export function folderTask({ name }: SharedFolder, [{ canReplicate }]: Machines) {
  const document = {
    name,
    stack: name,
    runtime: 'process',
    command: OWNER_COMMAND,
    volumes: [{ name, path: `/${name}` }],
    ...(canReplicate && { replication: 'sync' }),
  };
  const parsed = parseTaskDocument(document);
  if (!parsed.ok) throw new TaskOrgError('internal', `the task ${name} is not valid`, { details: parsed.issues });
  return { document, spec: parsed.spec };
}

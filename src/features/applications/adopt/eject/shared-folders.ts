import { join, relative } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import { mountedHere, realDirectory } from '#features/data/live-folders/client.ts';
import { engine, retireContainers } from '../docker/containers.ts';
import type { SettleContext } from '../moves/context.ts';
import { containersUsing, mountSharedFolder } from '../moves/shared-folder.ts';
import { listSharedFolders } from '../plan/shared-folders.ts';
import type { LocalPeer, SharedFolderList } from '../schemas.ts';
import { arrange, placeOfPath, timestampForNames } from './destinations.ts';
import { foldersOf, isOnTopOfDisk, releaseFolders } from './live-folders.ts';
import { findSpace, hasContent, type PlannedCopy } from './plan.ts';
import type { EjectMove, Survey } from './schemas.ts';

// An ejected project goes on with a shared folder as a live folder. The folder itself is ejected once no stack uses it.

export type KnownFolder = SharedFolderList['items'][number];

/** The directory that shows the folder on this machine, or will show it. */
async function directoryOf(client: ApiClient, { name, path, dockerVolume }: KnownFolder) {
  const mounted = (await mountedHere(client)).find(({ stack }) => stack === name);
  if (mounted !== undefined) return { directory: mounted.directory, isMounted: true };
  if (dockerVolume === undefined) return { directory: await realDirectory(path), isMounted: false };
  const { DockerRootDir } = (await engine().info()) as { DockerRootDir: string };
  return { directory: await realDirectory(join(DockerRootDir, 'volumes', dockerVolume, '_data')), isMounted: false };
}

/**
 * Throws unless Docker will find the present files of the project's shared folders. Returns those folders, and a function that mounts
 * the ones that this machine lacks.
 */
export async function planSharedFolders(client: ApiClient, project: Project, self: string) {
  const { sortMounts } = await loadProjectTools();
  const uses = [...sortMounts(project)].flatMap(([service, { folders }]) =>
    folders.map(({ from, path, subPath = '' }) => ({
      from,
      inner: relative(SEED_CONTENT, subPath),
      mount: project.services.get(service)?.volumes?.find(({ target }) => target === path),
    })),
  );
  const known = uses.length === 0 ? [] : await listSharedFolders(client);
  const folders = known.filter(({ name }) => uses.some(({ from }) => from === name));
  const steps: (() => Promise<void>)[] = [];
  for (const folder of folders) {
    const { name, dockerVolume } = folder;
    const { directory, isMounted } = await directoryOf(client, folder);
    for (const { mount, inner } of uses.filter(({ from }) => from === name))
      if (mount?.type === 'bind' && (await realDirectory(mount.source ?? '')) !== join(directory, inner))
        throw new TaskOrgError('refused', `${mount.source} would not have the files of the shared folder ${name}`, {
          hint: `make it a symbolic link to ${join(directory, inner)}, or eject in the folder that was adopted`,
        });
    if (isMounted) continue;
    // On the folder's own machine such files are leftovers, which the mount moves beside it and names.
    if (folder.node !== self && (await hasContent(directory)))
      throw new TaskOrgError('refused', `${directory} has other files here than the shared folder ${name}`, {
        hint: 'move them away, or eject on the machine that the project was adopted from',
      });
    steps.push(async () => {
      if (dockerVolume !== undefined) await engine().createVolume({ Name: dockerVolume });
      await mountSharedFolder(client, name, { directory });
    });
  }
  const mountMissing = async (): Promise<void> => {
    for (const step of steps) await step();
  };
  return { folders, mountMissing };
}

/** Plans the eject of the folder itself. Changes nothing. */
export async function planFolderEject(
  client: ApiClient,
  folder: KnownFolder,
  { dataDir }: LocalPeer,
  giveUpCopy = false,
) {
  const { name } = folder;
  const { directory } = await directoryOf(client, folder);
  const body = { binds: [], ...(giveUpCopy && { live: true }) };
  const { layout, volumes, live = [] } = await client.json<Survey>('POST', `/v1/stacks/${name}/ejection/survey`, body);
  const from = volumes.find(({ volume }) => volume === name);
  if (from === undefined)
    throw new TaskOrgError('refused', `the cluster has no backup of ${name} to copy from`, {
      hint: `task-org backup now ${name}`,
    });
  const copy: PlannedCopy = { label: directory, from, to: { kind: 'path', path: directory, onlyMissing: false } };
  const dispensable = live.flatMap(({ set, hasCopy }) => (giveUpCopy && hasCopy ? set : []));
  const givenUp = await findSpace([copy], dispensable, dataDir);
  const move: EjectMove = {
    kind: 'eject',
    step: 'copying',
    layout,
    services: [],
    copies: [],
    live: live.map(({ set }) => set),
    givenUp,
    folders: await foldersOf(client, name),
    start: false,
    compose: { command: [], cwd: '/', env: {} },
    sharedFolder: { directory },
  };
  return { directory, copy, move };
}

/** Writes the destination to the journal. The users of a folder at the top of a disk stop for the whole copy. */
export async function prepareFolder(
  { client, journal }: SettleContext,
  { dockerVolume }: KnownFolder,
  { directory, copy, move: begun }: Awaited<ReturnType<typeof planFolderEject>>,
): Promise<void> {
  let move = begun;
  if (isOnTopOfDisk({ directory })) {
    const containers = await containersUsing(directory);
    move = { ...move, sharedFolder: { directory, containers } };
    await journal.write(move);
    await retireContainers([containers]);
    await releaseFolders(client, move.folders ?? []);
  }
  if (dockerVolume !== undefined) await engine().createVolume({ Name: dockerVolume });
  const place = await placeOfPath(copy);
  await journal.write({ ...move, copies: await arrange(place ? [place] : [], [], timestampForNames()) });
}

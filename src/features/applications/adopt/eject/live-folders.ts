import { LIVE_FOLDER_TYPE, readMounts } from '#adapters/host/mounts.ts';
import type { ApiClient } from '#client/api-client.ts';
import { flushFolders } from '#terminal/flush-folders.ts';
import { giveBack, makeLive, mountedHere, mountFolder } from '#features/data/live-folders/client.ts';
import type { MountRequest } from '#features/data/live-folders/model.ts';

// Docker needs ordinary directories. A stack's folders stay live during the copy, and are live again if it stays in the cluster.

/** Delivers the owner's last edits, and returns the stack's folders as the journal keeps them. */
export async function foldersOf(client: ApiClient, stack: string): Promise<MountRequest[]> {
  const own = (await mountedHere(client)).filter((folder) => folder.stack === stack);
  if (own.length > 0) await flushFolders(client, { stack });
  return own.map(({ directory, task, path, volume, subPath = '', mode }) => ({
    directory,
    task,
    path,
    ...(volume && { stack, volume, subPath }),
    ...(mode && { mode }),
  }));
}

/** The copy of such a folder has to be staged on its disk, which the live folder hides. */
export const isOnTopOfDisk = ({ directory }: Pick<MountRequest, 'directory'>): boolean =>
  readMounts().some(({ point, type }) => point === directory && type !== LIVE_FOLDER_TYPE);

export async function releaseFolders(client: ApiClient, folders: readonly MountRequest[]): Promise<void> {
  for (const { directory } of folders) await giveBack(client, directory);
}

export async function restoreFolders(
  client: ApiClient,
  folders: readonly MountRequest[],
  say: (text: string) => void,
): Promise<void> {
  const listed = (await mountedHere(client)).map(({ directory }) => directory);
  for (const folder of folders.filter(({ directory }) => !listed.includes(directory))) {
    const mounting =
      folder.volume === undefined
        ? mountFolder(client, folder)
        : makeLive(client, { ...folder, copiedAt: Date.now() }, { deliversChanges: false });
    await mounting.catch((error: Error) => say(`${folder.directory} is not live again: ${error.message}`));
  }
}

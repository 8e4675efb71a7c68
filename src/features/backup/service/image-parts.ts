import type { LocalStamp } from '../../../core/backup/start.ts';
import type { DesiredReplica } from '../../../core/reconcile/types.ts';
import type { ChunkId, DataPart } from '../../../model/backups.ts';
import { clusterSupports } from '../../../model/cluster-version.ts';
import { TaskOrgError, toTaskOrgError } from '../../../model/errors.ts';
import { isImageVolumePart, KNOWS_IMAGE_VOLUMES } from '../../../model/image-volumes.ts';
import type { Runtime } from '../../../ports/runtime.ts';
import type { BackupContext } from './context.ts';

// Image volumes as parts of a slot's data. Unlike declared volumes, they cannot be read from the task document.

const ENGINE_TIMEOUT_MS = 2_000;

/** Empty while the snapshot's index is not on this machine. */
async function imagePartsIn(room: BackupContext, root: ChunkId | undefined, signal: AbortSignal): Promise<string[]> {
  const names = root === undefined ? [] : await room.trees.parts(root, signal).catch(() => []);
  return names.filter(isImageVolumePart);
}

/**
 * The directories to back up and restore. Image volumes that the local data (`stamp`) or the backup (`root`) has are
 * retained even when the current image lacks them, so an update never drops data. Throws invalid_input when there are none.
 */
export async function partsOf(
  room: BackupContext,
  runtime: Runtime,
  copy: DesiredReplica,
  { stamp, root }: { readonly stamp?: LocalStamp | undefined; readonly root?: ChunkId | undefined },
  signal: AbortSignal,
): Promise<readonly DataPart[]> {
  const declared = await runtime.dataParts(copy, signal);
  if (runtime.imageVolumeParts === undefined) return declared;
  const local = (stamp?.parts ?? []).map(({ name }) => name).filter(isImageVolumePart);
  const retained = [...local, ...(await imagePartsIn(room, root, signal))];
  const isSupported = retained.length > 0 || clusterSupports(room.peer.state(), KNOWS_IMAGE_VOLUMES);
  const parts = [...declared, ...(isSupported ? await runtime.imageVolumeParts(copy, retained, signal) : [])];
  if (parts.length > 0 || root !== undefined) return parts;
  throw new TaskOrgError('invalid_input', `backup: ${copy.spec.name} has no volume to back up`, {
    hint: isSupported
      ? "its image declares none; add volumes: ['data:/data'], or set backup: {what: layer}"
      : "add volumes: ['data:/data'], or upgrade every peer to back up the image's own volumes",
  });
}

/** A restore rejects a snapshot with unexpected parts. It has fetched the index by then, so a second attempt expects them. */
export async function retryWithImageParts(
  room: BackupContext,
  root: ChunkId | undefined,
  signal: AbortSignal,
  restore: () => Promise<void>,
): Promise<void> {
  try {
    await restore();
  } catch (error) {
    if (toTaskOrgError(error).code !== 'invalid_input' || (await imagePartsIn(room, root, signal)).length === 0)
      throw error;
    await restore();
  }
}

/** Whether the stamp's image volumes are other directories than `parts`: those of an earlier task with the same name. */
export const hasOtherImageVolumes = (stamp: LocalStamp, parts: readonly DataPart[]): boolean =>
  stamp.parts.some(({ name, path }) => isImageVolumePart(name) && !parts.some((part) => part.path === path));

/** Separates the directories that the stamp describes from image volumes that it does not, which are in no backup. */
export function splitByStamp(
  stamp: LocalStamp,
  parts: readonly DataPart[],
): { readonly tracked: readonly DataPart[]; readonly untracked: readonly DataPart[] } {
  const stamped = stamp.parts.filter(({ name }) => isImageVolumePart(name));
  return {
    tracked: [...parts.filter(({ name }) => !isImageVolumePart(name)), ...stamped],
    untracked: parts.filter(({ name, path }) => isImageVolumePart(name) && !stamped.some((part) => part.path === path)),
  };
}

/** Adds the image volumes of a replica that started before the cluster was upgraded, without restarting it. */
export async function withImageParts(
  room: BackupContext,
  runtime: Runtime,
  copy: DesiredReplica,
  stamp: LocalStamp,
  signal: AbortSignal,
): Promise<LocalStamp> {
  if (runtime.imageVolumeParts === undefined) return stamp;
  const isMissing = (name: string): boolean => !stamp.parts.some((part) => part.name === name);
  const recorded = room.peer.state().tasks.get(copy.taskId)?.imageVolumes ?? [];
  const missing = recorded.map(({ name }) => `volume/${name}`).filter(isMissing);
  if (missing.length === 0) return stamp;
  const limited = AbortSignal.any([signal, AbortSignal.timeout(ENGINE_TIMEOUT_MS)]);
  const found = await runtime.imageVolumeParts(copy, missing, limited);
  const extended = { ...stamp, parts: [...stamp.parts, ...found.filter(({ name }) => isMissing(name))] };
  await room.local.write(extended);
  return extended;
}

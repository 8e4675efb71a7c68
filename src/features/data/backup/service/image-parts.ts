import { existsSync } from 'node:fs';
import { MAX_PARTS } from '#storage/snapshots/snapshot-format.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { ChunkId, DataPart } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { isImageVolumePart } from '#model/image-volumes.ts';
import { holdsSharedVolumes } from '#model/shared-volumes.ts';
import { ownMounts } from '#model/task-mounts.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { BackupContext } from './context.ts';

// Parts of a slot's data that the task document does not name: image volumes, and volumes that an update removed.

const ENGINE_TIMEOUT_MS = 2_000;

const VOLUME_PART = /^volume\/[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}$/;
const isNamedVolumePart = (name: string): boolean => VOLUME_PART.test(name) && !isImageVolumePart(name);

export const NOTHING_TO_BACK_UP =
  "it has no volume to back up; add volumes: ['data:/data'], or set backup: {what: layer}";

/** During a conversion a slot has data both in a replicated volume and outside it. The context says which is meant. */
function inPlaceOf({ dataRoot }: BackupContext, { dataRoot: _, ...replica }: DesiredReplica): DesiredReplica {
  return dataRoot === undefined ? replica : { ...replica, dataRoot };
}

/** Empty while the snapshot's index is not on this machine. */
async function volumePartsIn(ctx: BackupContext, root: ChunkId | undefined, signal: AbortSignal): Promise<string[]> {
  const names = root === undefined ? [] : await ctx.trees.parts(root, signal).catch(() => []);
  return names.filter((name) => VOLUME_PART.test(name));
}

/**
 * The directories to back up and restore. Volumes of the backup (`root`) and image volumes of the local data (`stamp`) are
 * retained even when the task no longer mounts them, so an update never drops data.
 */
export async function partsOf(
  ctx: BackupContext,
  runtime: Runtime,
  assigned: DesiredReplica,
  { stamp, root }: { readonly stamp?: LocalStamp | undefined; readonly root?: ChunkId | undefined },
  signal: AbortSignal,
): Promise<readonly DataPart[]> {
  const replica = inPlaceOf(ctx, assigned);
  const stored = await volumePartsIn(ctx, root, signal);
  const removed = stored
    .filter(isNamedVolumePart)
    .map((part) => ({ name: part.slice('volume/'.length), path: `/${part}`, readOnly: false }))
    .filter(({ name }) => !ownMounts(replica.spec).some((volume) => volume.name === name));
  const spec = { ...replica.spec, volumes: [...replica.spec.volumes, ...removed] };
  const own = await runtime.dataParts({ ...replica, spec }, signal);
  // Jobs share their volumes, but not their work directories.
  const named = holdsSharedVolumes(spec) ? own.filter(({ name }) => name !== 'work') : own;
  if (runtime.imageVolumeParts === undefined) return named;
  const retained = [...(stamp?.parts ?? []).map(({ name }) => name), ...stored].filter(isImageVolumePart);
  return [...named, ...(await runtime.imageVolumeParts(replica, retained, signal))];
}

/** For a replica that reuses its local data: `parts`, plus the removed volumes that its base backup lacks. */
export function withRemovedVolumes(stamp: LocalStamp | undefined, parts: readonly DataPart[]): readonly DataPart[] {
  if (stamp === undefined) return parts;
  const isRemoved = ({ name }: DataPart) => isNamedVolumePart(name) && !parts.some((part) => part.name === name);
  return [...parts, ...stamp.parts.filter((part) => isRemoved(part) && existsSync(part.path))];
}

/**
 * The parts that a started replica's backups contain. Removed volumes are omitted if the snapshot would have too many
 * parts. Their files stay on this machine.
 */
export function partsToBackUp(
  ctx: BackupContext,
  { spec }: DesiredReplica,
  parts: readonly DataPart[],
): readonly DataPart[] {
  if (parts.length <= MAX_PARTS) return parts;
  const declared = ownMounts(spec).map(({ name }) => `volume/${name}`);
  const removed = parts.filter(({ name }) => isNamedVolumePart(name) && !declared.includes(name));
  if (removed.length > 0) ctx.log.warn({ task: spec.name, removed }, 'removed volumes are no longer backed up');
  return parts.filter((part) => !removed.includes(part));
}

/** A restore rejects a snapshot with unexpected parts. It has fetched the index by then, so a second attempt expects them. */
export async function retryWithImageParts<T>(
  ctx: BackupContext,
  root: ChunkId | undefined,
  signal: AbortSignal,
  restore: () => Promise<T>,
): Promise<T> {
  try {
    return await restore();
  } catch (error) {
    if (toTaskOrgError(error).code !== 'invalid_input' || (await volumePartsIn(ctx, root, signal)).length === 0)
      throw error;
    return await restore();
  }
}

/** Whether the stamp has image volumes outside `parts`, which belong to an earlier task with the same name. */
export const hasOtherImageVolumes = (stamp: LocalStamp, parts: readonly DataPart[]): boolean =>
  stamp.parts.some(({ name, path }) => isImageVolumePart(name) && !parts.some((part) => part.path === path));

/** Separates the directories that the stamp describes from volumes that it does not, which are in no backup. */
export function splitByStamp(
  stamp: LocalStamp,
  parts: readonly DataPart[],
): { readonly tracked: readonly DataPart[]; readonly untracked: readonly DataPart[] } {
  const stamped = stamp.parts.filter(({ name }) => isImageVolumePart(name));
  const untracked = parts.filter(({ name, path }) =>
    isImageVolumePart(name)
      ? !stamped.some((part) => part.path === path)
      : isNamedVolumePart(name) && !stamp.parts.some((part) => part.name === name),
  );
  const named = parts.filter((part) => !isImageVolumePart(part.name) && !untracked.includes(part));
  return { tracked: [...named, ...stamped], untracked };
}

/** Adds the image volumes of a replica that started before the cluster was upgraded, without restarting it. */
export async function withImageParts(
  ctx: BackupContext,
  runtime: Runtime,
  replica: DesiredReplica,
  stamp: LocalStamp,
  signal: AbortSignal,
): Promise<LocalStamp> {
  if (runtime.imageVolumeParts === undefined) return stamp;
  const isMissing = (name: string): boolean => !stamp.parts.some((part) => part.name === name);
  const recorded = ctx.peer.state().tasks.get(replica.taskId)?.imageVolumes ?? [];
  const missing = recorded.map(({ name }) => `volume/${name}`).filter(isMissing);
  if (missing.length === 0) return stamp;
  const limited = AbortSignal.any([signal, AbortSignal.timeout(ENGINE_TIMEOUT_MS)]);
  const found = await runtime.imageVolumeParts(inPlaceOf(ctx, replica), missing, limited);
  const extended = { ...stamp, parts: [...stamp.parts, ...found.filter(({ name }) => isMissing(name))] };
  await ctx.local.write(extended);
  return extended;
}

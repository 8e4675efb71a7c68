import { accessSync, constants } from 'node:fs';
import { access, chmod, mkdir } from 'node:fs/promises';
import { dirname } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { type DataPart, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { ownMounts } from '#model/task-mounts.ts';
import { partDirectory } from '../data-dir/data-root.ts';
import { type Owner, volumeLabels, volumeName } from './container-spec.ts';
import type { EngineApi } from './engine-api.ts';

// A container's data on this machine: the directories of its named volumes.

/** Creates missing volumes. Their directories are accessed directly, which is several times as fast as through the engine. */
export async function volumeParts(
  api: EngineApi,
  owner: Owner,
  replica: DesiredReplica,
  signal: AbortSignal,
): Promise<DataPart[]> {
  const parts: DataPart[] = [];
  for (const name of new Set(ownMounts(replica.spec).map((volume) => volume.name)))
    parts.push({ name: `volume/${name}`, path: await volumeDirectory(api, owner, replica, name, signal) });
  return parts;
}

export async function volumeDirectory(
  api: EngineApi,
  owner: Owner,
  replica: DesiredReplica,
  name: string,
  signal: AbortSignal,
): Promise<string> {
  return (
    (await replicatedDirectory(replica, name)) ??
    (await engineVolumeDirectory(api, owner, volumeName(owner, replica, name), signal))
  );
}

/** The directory of a volume inside the replica's replicated volume, created if it is missing. Undefined without one. */
export async function replicatedDirectory(
  { dataRoot, spec, slot }: DesiredReplica,
  name: string,
): Promise<string | undefined> {
  if (dataRoot === undefined) return undefined;
  const dir = partDirectory(dataRoot, dataSetOf(spec.name, slot), `volume/${name}`);
  // A volume that has just been closed has no mount point, and the directory must not appear on the machine's own disk.
  await access(dirname(dataRoot));
  // The engine's mode for a new volume, whatever the umask.
  if ((await mkdir(dir, { recursive: true })) !== undefined) await chmod(dir, 0o755);
  return dir;
}

/** Creates the volume that the engine knows as `name` if it is missing, and returns its directory. */
export async function engineVolumeDirectory(
  api: EngineApi,
  owner: Owner,
  name: string,
  signal: AbortSignal,
): Promise<string> {
  const body = { Name: name, Labels: volumeLabels(owner) };
  const made = await api.call<{ Mountpoint: string }>({ method: 'POST', path: '/volumes/create', body, signal });
  try {
    accessSync(made.Mountpoint, constants.R_OK | constants.W_OK | constants.X_OK);
  } catch (cause) {
    throw new TaskOrgError('runtime_failed', `the volume ${name} cannot be reached at ${made.Mountpoint}`, {
      cause,
      hint: "its data can move only where the peer runs as root, on the engine's own machine",
    });
  }
  return made.Mountpoint;
}

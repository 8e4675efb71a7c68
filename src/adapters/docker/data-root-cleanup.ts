import { realpath } from 'node:fs/promises';
import { isWithin } from '#model/host-access.ts';
import { dockerClient } from './docker-client.ts';
import { CALL_TIMEOUT_MS, type EngineApi, ignoreMissing } from './engine-api.ts';
import { engineDirectories } from './images/engine-directories.ts';
import { unlinkSubPaths } from './sub-path-mounts.ts';

/** Removes the engine volumes and the sub-path links that lead into `dir`. Throws while a container uses one of the volumes. */
export async function releaseDataRoot(api: EngineApi, nodeIds: readonly string[], dir: string): Promise<void> {
  const signal = AbortSignal.timeout(CALL_TIMEOUT_MS);
  const docker = dockerClient(api, { signal });
  for (const { Name, Options } of (await docker.listVolumes()).Volumes ?? [])
    if (isWithin(Options?.device ?? '', dir)) await docker.getVolume(Name).remove().catch(ignoreMissing);
  const [engineDir] = await engineDirectories(api, signal);
  if (engineDir !== undefined)
    for (const nodeId of nodeIds) await unlinkSubPaths(engineDir, nodeId, await realpath(dir));
}

import { access, constants } from 'node:fs/promises';
import { dockerClient } from '../../adapters/docker/docker-client.ts';
import { EngineApi, EngineError } from '../../adapters/docker/engine-api.ts';
import { TaskOrgError } from '../../model/errors.ts';

const ENGINE_TIMEOUT_MS = 10_000;

/** The directory of a volume of the local engine; undefined if there is no such volume. Throws unless it is safe to copy. */
export async function dockerVolumeDirectory(name: string): Promise<string | undefined> {
  const docker = dockerClient(new EngineApi(), { signal: AbortSignal.timeout(ENGINE_TIMEOUT_MS) });
  const volume = await docker
    .getVolume(encodeURIComponent(name))
    .inspect()
    .catch((error: unknown) => {
      if (!(error instanceof EngineError && error.status === 404)) throw error;
    });
  if (volume === undefined) return undefined;
  const refusal = (why: string, hint: string) =>
    new TaskOrgError('refused', `the Docker volume ${name} ${why}`, { hint });
  const [user] = await docker.listContainers({ filters: JSON.stringify({ volume: [name] }) });
  if (user !== undefined)
    throw refusal(`is in use by ${user.Names[0]?.slice(1)}`, 'stop it first, for example with docker compose stop');
  // Its mount point is empty while no container uses it.
  if (volume.Driver !== 'local' || volume.Options?.device !== undefined)
    throw refusal('is not a plain local volume', 'copy its files with task-org volume cp');
  await access(volume.Mountpoint, constants.R_OK | constants.X_OK).catch(() => {
    throw refusal(`cannot be read at ${volume.Mountpoint}`, "run this as root, on the engine's own machine");
  });
  return volume.Mountpoint;
}

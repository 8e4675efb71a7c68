import type { ApiClient } from '#client/api-client.ts';
import { isWithin } from '#model/host-access.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { resolveLocalLinks } from '#features/applications/host-access/client.ts';
import { makeLive } from '#features/data/live-folders/client.ts';
import { engine, isOurs, remember } from '../docker/containers.ts';
import { isRunning, listContainers } from '../docker/inventory.ts';
import type { DockerContainer } from '../schemas.ts';

// The steps that the adoption and the eject of a shared folder have in common.

/** The running containers of plain Docker that mount the directory or a part of it, the oldest first. */
export async function containersUsing(directory: string): Promise<DockerContainer[]> {
  const running = (await listContainers()).filter((info) => isRunning(info) && !isOurs(info));
  const found: DockerContainer[] = [];
  for (const { Id, Mounts } of running.sort((a, b) => a.Created - b.Created)) {
    const sources = await Promise.all(Mounts.map(({ Source }) => Source && resolveLocalLinks(Source)));
    if (sources.some((source) => isWithin(source, directory)))
      found.push(remember(await engine().getContainer(Id).inspect()));
  }
  return found;
}

/** Shows the shared folder `name` at `directory`. The call is idempotent. */
export async function mountSharedFolder(
  client: ApiClient,
  name: string,
  { directory, copiedAt }: { readonly directory: string; readonly copiedAt?: number },
): Promise<void> {
  const place = { task: name, path: `/${name}/${SEED_CONTENT}`, stack: name, volume: name, subPath: SEED_CONTENT };
  await makeLive(
    client,
    { directory, ...place, ...(copiedAt !== undefined && { copiedAt }) },
    { deliversChanges: copiedAt !== undefined },
  );
}

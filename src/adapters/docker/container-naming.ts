import { isRunning, type ContainerSummary, type Owner, ownLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, EngineError } from './engine-api.ts';

// Gives a service's container its `container_name`, so that `docker exec NAME` reaches it.
// Nothing in task-org finds a replica by that name.

const ORIGINAL_SUFFIX = '-before-adopt';
const SERVICE_LABELS = ['com.docker.compose.project', 'com.docker.compose.service'];

/** The name of Docker's old container once it has made way for the cluster's. */
export const retiredName = (name: string): string => `${nameBeforeAdoption(name)}${ORIGINAL_SUFFIX}`;
export const nameBeforeAdoption = (name: string): string =>
  name.endsWith(ORIGINAL_SUFFIX) ? name.slice(0, -ORIGINAL_SUFFIX.length) : name;

/** Marks a replica that has given up its name for the container that `eject` creates. It does not take the name again by itself. */
export const EJECTING_SUFFIX = '-ejecting';

/** The names of legacy links, which the engine lists too, have a second slash. */
export const listedName = ({ Id, Names = [] }: Pick<ContainerSummary, 'Id' | 'Names'>): string =>
  Names.find((name) => name.lastIndexOf('/') === 0)?.slice(1) ?? Id;

/** `later`: a container of this peer that has ended still has the name. `taken`: another container keeps it. */
export type Naming = 'named' | 'later' | 'taken';

/**
 * Renames the container `present` to `wanted`. If an exited container of the same Compose service has that name, it is renamed first.
 * Rejects if the engine does not answer.
 *
 * The container is addressed by name because a stop marks it by renaming it, and that mark must not be overwritten.
 */
export async function takeName(
  api: EngineApi,
  owner: Owner,
  { present, wanted, labels }: { present: string; wanted: string; labels: ContainerSummary['Labels'] },
): Promise<Naming> {
  if (await renameIfFree(api, present, wanted)) return 'named';
  // An inspection would also find a container whose id begins with the name.
  const filters = JSON.stringify({ name: [`^/${RegExp.escape(wanted)}$`] });
  const [holder] = await dockerClient(api).listContainers({ all: true, filters });
  if (holder !== undefined) {
    if (isRunning(holder.State)) return 'taken';
    if (Object.entries(ownLabels(owner)).every(([key, value]) => holder.Labels[key] === value)) return 'later';
    // One that has never run may be that of an `eject` in progress.
    if (holder.State !== 'exited' || SERVICE_LABELS.some((key) => holder.Labels[key] !== labels[key])) return 'taken';
    if (!(await renameIfFree(api, holder.Id, retiredName(wanted)))) return 'taken';
  }
  return (await renameIfFree(api, present, wanted)) ? 'named' : 'taken';
}

/** False if the engine refuses, as it does if another container has the name. */
export async function renameIfFree(api: EngineApi, idOrName: string, name: string): Promise<boolean> {
  try {
    await dockerClient(api).getContainer(idOrName).rename({ name });
    return true;
  } catch (error) {
    if (error instanceof EngineError) return false;
    throw error;
  }
}

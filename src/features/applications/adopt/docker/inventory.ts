import type Docker from 'dockerode';
import { listedName, nameBeforeAdoption } from '#adapters/docker/container-naming.ts';
import { ignoreEngineError, ignoreMissing } from '#adapters/docker/engine-api.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { COMPOSE, engine, engineApi, isOurs } from './containers.ts';

// Lists and inspects the containers of this machine's Docker.

const ANSWER_MS = 15_000;

export interface ServiceContainer {
  readonly service: string;
  readonly container: Docker.ContainerInspectInfo & { readonly SizeRw?: number };
  /** The image that the container runs. The tag may have moved to another image since. */
  readonly image: Docker.ImageInspectInfo;
  /** The engine no longer has the container's image, so `image` is what the tag names now, or empty. */
  readonly isImageGone?: boolean;
}

/** The project label alone proves nothing, because every container of an image that Compose built inherits that label. */
export const projectOf = (info: Docker.ContainerInfo): string | undefined =>
  isOurs(info) || ['oneoff', 'container-number'].some((key) => info.Labels?.[`${COMPOSE}${key}`] !== undefined)
    ? info.Labels[`${COMPOSE}project`]
    : undefined;
export const nameOf = listedName;
/** The name that its owner gave it, which an adoption passes on to the cluster's container. */
export const givenNameOf = (info: Pick<Docker.ContainerInfo, 'Id' | 'Names'>): string =>
  nameBeforeAdoption(nameOf(info));
export const isRunning = ({ State }: Docker.ContainerInfo): boolean =>
  ['running', 'paused', 'restarting'].includes(State);

export const usesNetworkOf = ({ HostConfig }: Docker.ContainerInfo, id: string): boolean =>
  HostConfig?.NetworkMode === `container:${id}`;

/** Whether Compose created the container for a service of the project. Containers of `compose run` do not count. */
export const isServiceOf = (project: string, info: Docker.ContainerInfo): boolean =>
  projectOf(info) === project && !isOurs(info) && info.Labels[`${COMPOSE}oneoff`] !== 'True';

/** Lists every container, including stopped containers and those of task-org. */
export async function listContainers(): Promise<Docker.ContainerInfo[]> {
  return await engine(ANSWER_MS)
    .listContainers({ all: true })
    .catch((cause: unknown) => {
      if (!hasCode(cause, 'no_runtime', 'timeout')) throw cause;
      throw new TaskOrgError('no_runtime', `Docker does not answer: ${(cause as Error).message}`, {
        hint: 'docker ps',
        cause,
      });
    });
}

/**
 * Docker 29 tells a MAC address that the user chose from a generated one only to clients of API 1.51 or earlier. An engine that refuses
 * that version as too new has given the address in its usual answer.
 */
async function chosenMacAddress(id: string): Promise<string | undefined> {
  const answer = await engineApi()
    .call<{ Config: { MacAddress?: string } }>({ method: 'GET', path: `/v1.51/containers/${id}/json` })
    .catch(ignoreEngineError);
  return answer?.Config.MacAddress;
}

/** `service` gives the service name for a container that Compose did not create. */
export async function inspectAll(
  infos: readonly Docker.ContainerInfo[],
  service?: string,
): Promise<ServiceContainer[]> {
  const inspected: ServiceContainer[] = [];
  for (const { Id, Labels } of infos) {
    const container = await engine()
      .getContainer(Id)
      .inspect({ size: true } as Docker.ContainerInspectOptions);
    const MacAddress = await chosenMacAddress(Id);
    if (MacAddress) Object.assign(container.Config, { MacAddress });
    // With containerd's store, a rebuild drops the record of an image that a container still runs.
    const inspectImage = (name: string) => engine().getImage(name).inspect().catch(ignoreMissing);
    const own = await inspectImage(container.Image);
    const image = own ?? (await inspectImage(container.Config.Image)) ?? ({} as Docker.ImageInspectInfo);
    const name = service ?? Labels[`${COMPOSE}service`] ?? '';
    inspected.push({ service: name, container, image, ...(own === undefined && { isImageGone: true }) });
  }
  return inspected.sort((a, b) => a.container.Name.localeCompare(b.container.Name, 'en', { numeric: true }));
}

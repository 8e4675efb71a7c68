import type Docker from 'dockerode';
import { type ContainerSummary, isBranch, type Owner, ownLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';

export interface BranchContainer {
  readonly id: string;
  readonly name: string;
  readonly stoppedAt: number;
  /** It changed files outside its volumes. */
  readonly hasFiles: boolean;
}

export interface BranchContainers {
  /** Leaves out any that the user has started. */
  list(signal: AbortSignal): Promise<BranchContainer[]>;
  /** Its volumes stay. */
  remove(id: string, signal: AbortSignal): Promise<void>;
}

/** Without changes the engine answers `null`, which the client library passes on as bytes. */
export async function changesOf(container: Docker.Container): Promise<{ Path: string; Kind: number }[]> {
  const answer: unknown = await container.changes();
  return Array.isArray(answer) ? answer : [];
}

/** The containers of this peer's replicas that lost against another replica of their slot. */
export function branchContainers(api: EngineApi, owner: Owner): BranchContainers {
  /** By id and time of the stop: comparing a container with its image is slow. */
  let compared = new Map<string, boolean>();
  return {
    list: async (signal) => {
      const docker = dockerClient(api, { signal });
      const label = Object.entries(ownLabels(owner)).map(([name, value]) => `${name}=${value}`);
      const filters = JSON.stringify({ label, status: ['exited', 'dead'] });
      const all = (await docker.listContainers({ all: true, filters })) as readonly ContainerSummary[];
      const found: BranchContainer[] = [];
      for (const { Id: id } of all.filter(isBranch)) {
        const container = docker.getContainer(id);
        const { Name, State, Mounts } = await container.inspect();
        const stoppedAt = Date.parse(State.FinishedAt);
        const isMountPoint = (path: string) =>
          Mounts.some(({ Destination }) => `${Destination}/`.startsWith(`${path}/`));
        const hasFiles =
          compared.get(`${id} ${stoppedAt}`) ??
          (await changesOf(container).then(
            (changes) => changes.some(({ Path }) => !isMountPoint(Path)),
            () => true,
          ));
        compared.set(`${id} ${stoppedAt}`, hasFiles);
        found.push({ id, name: Name.slice(1), stoppedAt, hasFiles });
      }
      compared = new Map(found.map(({ id, stoppedAt, hasFiles }) => [`${id} ${stoppedAt}`, hasFiles]));
      return found;
    },
    remove: async (id, signal) => {
      await dockerClient(api, { signal }).getContainer(id).remove();
    },
  };
}

import { type ContainerSummary, isBranch, type Owner, ownLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';
import { examineOwnFiles } from './own-files.ts';

export interface BranchContainer {
  readonly id: string;
  readonly name: string;
  readonly stoppedAt: number;
  /** The places outside its volumes where it has files that look like data. */
  readonly dataPaths: readonly string[];
}

export interface BranchContainers {
  /** Leaves out any that the user has started. */
  list(signal: AbortSignal): Promise<BranchContainer[]>;
  /** Its volumes stay. */
  remove(id: string, signal: AbortSignal): Promise<void>;
}

/** The containers of this peer's replicas whose slot has gone on without their files. */
export function branchContainers(api: EngineApi, owner: Owner): BranchContainers {
  /** By id and time of the stop: a stopped container does not change. */
  let examined = new Map<string, readonly string[]>();
  return {
    list: async (signal) => {
      const docker = dockerClient(api, { signal });
      const label = Object.entries(ownLabels(owner)).map(([name, value]) => `${name}=${value}`);
      const filters = JSON.stringify({ label, status: ['exited', 'dead'] });
      const all = (await docker.listContainers({ all: true, filters })) as readonly ContainerSummary[];
      const found: BranchContainer[] = [];
      for (const { Id: id } of all.filter(isBranch)) {
        const { Name, State } = await docker.getContainer(id).inspect();
        const stoppedAt = Date.parse(State.FinishedAt);
        const dataPaths = examined.get(`${id} ${stoppedAt}`) ?? (await examineOwnFiles(api, id, signal)).dataPaths;
        found.push({ id, name: Name.slice(1), stoppedAt, dataPaths });
      }
      examined = new Map(found.map(({ id, stoppedAt, dataPaths }) => [`${id} ${stoppedAt}`, dataPaths]));
      return found;
    },
    remove: async (id, signal) => {
      await dockerClient(api, { signal }).getContainer(id).remove();
    },
  };
}

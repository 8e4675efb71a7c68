import { existsSync } from 'node:fs';
import type Docker from 'dockerode';
import { adoptions } from '#core/state/adoptions.ts';
import type { ClusterState } from '#core/state/types.ts';
import { hasCode } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { type CheckResult, FAULT_LIMITS } from '#model/machine-faults.ts';
import { shortList } from '#model/short-list.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import { requestFor } from '#features/data/live-folders/client.ts';
import type { MountRequest } from '#features/data/live-folders/model.ts';
import { bindVolume, isAdoptedSeed } from '#features/data/project-volumes/document.ts';
import { COMPOSE, isOurs } from '../docker/containers.ts';
import { givenNameOf, isRunning, isServiceOf, nameOf } from '../docker/inventory.ts';
import type { OriginalsList } from '../schemas.ts';
import { type Originals, pathsOfContainers, readOriginals, writeOriginals } from './record.ts';

// Looks after what adopted projects have left under Docker: notices containers that use old data, and makes the folders live if `adopt`
// has not, because it was interrupted or of an earlier release.

export interface WatchDeps {
  readonly dataDir: string;
  readonly self: NodeId;
  state(): ClusterState;
  listContainers(): Promise<Docker.ContainerInfo[]>;
  makeLive(request: MountRequest): Promise<unknown>;
}

interface Adopted {
  readonly stack: string;
  readonly specs: readonly TaskSpec[];
  readonly originals: Originals;
  readonly copiedAt: number;
  /** It was adopted here, and has not been ejected since. */
  readonly isFromHere: boolean;
}

/** The folders and volumes that `adopt` copied, without the files that `up` delivers. */
function copiedPaths({ specs, originals }: Adopted): Originals['paths'] {
  return originals.paths.filter(({ volume }) => {
    const mounts = specs.flatMap(({ volumes }) => volumes).filter(({ name }) => name === volume);
    return mounts.length > 0 && mounts.every(({ seed }) => seed === undefined || isAdoptedSeed(seed));
  });
}

const isOldContainer = ({ stack, specs, originals }: Adopted, info: Docker.ContainerInfo): boolean =>
  originals.containers.includes(givenNameOf(info)) ||
  (isServiceOf(stack, info) && specs.some(({ service }) => service === info.Labels[`${COMPOSE}service`]));

export class OriginalsWatch {
  readonly #deps: WatchDeps;

  constructor(deps: WatchDeps) {
    this.#deps = deps;
  }

  async checkContainers(): Promise<CheckResult> {
    const running = await this.#running();
    const found = (await this.#stacks()).flatMap((adopted) => {
      const volumes = copiedPaths(adopted).flatMap(({ dockerVolume }) => dockerVolume ?? []);
      return running
        .filter(
          (info) => isOldContainer(adopted, info) || info.Mounts.some(({ Name }) => Name && volumes.includes(Name)),
        )
        .map((info) => ({ stack: adopted.stack, name: nameOf(info) }));
    });
    const names = found.map(({ name }) => name);
    if (names.length === 0) return 'healthy';
    const words = names.sort().slice(0, 5).join(' ');
    const stacks = [...new Set(found.map(({ stack }) => stack))].slice(0, FAULT_LIMITS.stacks);
    return {
      affects: [],
      cause: `${shortList(names, 1)} of an adopted project ${names.length > 1 ? 'run' : 'runs'} under Docker again, beside the cluster`,
      remedy: `on that machine: docker update --restart=no ${words}; docker stop ${words}`,
      stacks,
    };
  }

  /** Makes each adopted folder live, once, so that one which the owner has unmounted stays so. Reports those that cannot be. */
  async checkFolders(): Promise<CheckResult> {
    const problems: string[] = [];
    for (const adopted of (await this.#stacks()).filter(({ isFromHere }) => isFromHere)) {
      const { stack, specs, originals, copiedAt } = adopted;
      const due = copiedPaths(adopted).filter(
        ({ path, dockerVolume, wasLive }) => !dockerVolume && !wasLive && !mayHangAt(path) && existsSync(path),
      );
      // An old container would get the present files, beside the service that has them open.
      if (due.length === 0 || (await this.#running()).some((info) => isOldContainer(adopted, info))) continue;
      for (const entry of due) {
        const { path: directory, volume } = entry;
        const isRelative = bindVolume(stack, directory) !== volume;
        const request = requestFor({ stack, volume, directory, isRelative, holdsProject: false, copiedAt }, specs);
        if (request === undefined) continue;
        try {
          await this.#deps.makeLive(request);
          entry.wasLive = true;
          await writeOriginals(this.#deps.dataDir, stack, originals);
        } catch (error) {
          if (!hasCode(error, 'refused', 'runtime_failed', 'invalid_input')) throw error;
          problems.push((error as Error).message);
        }
      }
    }
    if (problems.length === 0) return 'healthy';
    return {
      affects: [],
      cause: `an adopted folder has old files, since it cannot become live: ${shortList(problems, 1)}`.slice(0, 400),
      remedy: 'remove the cause, or rename the folder',
    };
  }

  /** The folders and volumes whose present files are in the cluster. */
  async list(): Promise<OriginalsList['items']> {
    return (await this.#stacks()).flatMap((adopted) =>
      (adopted.isFromHere ? copiedPaths(adopted) : []).map(({ path, dockerVolume }) => ({
        stack: adopted.stack,
        path,
        copiedAt: adopted.copiedAt,
        ...(dockerVolume && { dockerVolume }),
      })),
    );
  }

  async #running(): Promise<Docker.ContainerInfo[]> {
    return (await this.#deps.listContainers()).filter((info) => isRunning(info) && !isOurs(info));
  }

  /** Lists the stacks adopted from this machine. A stack ejected on another machine counts, since the data here is still outdated. */
  async #stacks(): Promise<Adopted[]> {
    const { dataDir, self, state, listContainers } = this.#deps;
    const stacks: Adopted[] = [];
    for (const [stack, { phase, node, attempt, at }] of adoptions.all(state())) {
      if (phase !== 'adopted' && node === self) continue;
      const specs = stackTasks(state(), stack).map(({ spec }) => spec);
      let originals = await readOriginals(dataDir, stack, node === self ? attempt : undefined);
      if (originals === undefined && node === self && specs.length > 0) {
        originals = {
          version: 1,
          attempt,
          containers: [],
          paths: await pathsOfContainers(specs, await listContainers(), at),
        };
        await writeOriginals(dataDir, stack, originals);
      }
      if (originals !== undefined)
        stacks.push({ stack, specs, originals, copiedAt: originals.copiedAt ?? at, isFromHere: node === self });
    }
    return stacks;
  }
}

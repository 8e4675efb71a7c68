import { readdir } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import { formatReplicaId } from '../../core/reconcile/replica-id.ts';
import type { DesiredReplica, ReplicaId } from '../../core/reconcile/types.ts';
import { BOOT_LIMITS } from '../../model/boot-protocol.ts';
import { coresToPin } from '../../model/reservations.ts';
import { keepsLayer } from '../../model/task-spec.ts';
import { replicatedPath } from './container-data.ts';
import { type ContainerSummary, isPrepared, LABEL } from './container-spec.ts';
import { type CreateDependencies, type Created, createAhead } from './container-start.ts';
import { dockerClient } from './docker-client.ts';
import { EngineError } from './engine-api.ts';
import type { Engine } from './engine-state.ts';
import type { ImageVolumes } from './image-volumes.ts';
import { isBindVolume } from './shared-mounts.ts';
import { RecentIds } from './waiting.ts';

// Containers that are created before their replica is assigned here. Until a start takes one, it is no replica: it is not listed,
// and nothing runs in it. Its label and its state show that to the next agent too.

interface Dependencies extends Pick<CreateDependencies, 'api' | 'owner' | 'log'> {
  readonly engine: (signal: AbortSignal) => Promise<Engine>;
  readonly imageVolumes: Pick<ImageVolumes, 'mounts'>;
}

interface Preparation {
  readonly replica: DesiredReplica;
  /** Never rejects. `directories`: those of its volumes. */
  readonly created: Promise<(Created & { readonly directories: readonly string[] }) | undefined>;
}

/** Cores and GPUs are given out at the start, and a layer or a part of a volume has to be in place before the container exists. */
const canBePrepared = ({ spec }: DesiredReplica): boolean =>
  !(coresToPin(spec) > 0 && Number.isInteger(spec.cpus)) &&
  spec.cpuset === undefined &&
  spec.gpus === 0 &&
  !keepsLayer(spec) &&
  !spec.volumesOnly &&
  spec.oneOff === undefined &&
  spec.volumes.every(({ subPath }) => subPath === undefined);

/** Without what only an assignment says, and what no container depends on. */
const asCreated = ({ base: _, evicts: __, isAwaited: ___, ...replica }: DesiredReplica): object => replica;

const hasFiles = async (directory: string): Promise<boolean> => (await readdir(directory).catch(() => [])).length > 0;

export class PreparedContainers {
  readonly #deps: Dependencies;
  readonly #held = new Map<ReplicaId, Preparation>();
  readonly #taken = new RecentIds(BOOT_LIMITS.replicas);
  /** A removal holds the name of its replica's container. */
  readonly #removing = new Map<ReplicaId, Promise<void>>();

  constructor(deps: Dependencies) {
    this.#deps = deps;
  }

  /** Does nothing for a replica that cannot be prepared. */
  async prepare(replica: DesiredReplica, signal: AbortSignal): Promise<void> {
    const replicaId = formatReplicaId(replica);
    if (signal.aborted || this.#held.has(replicaId) || !canBePrepared(replica)) return;
    const creating = this.#create(replica, signal);
    const preparation = { replica, created: creating.catch(() => undefined) };
    this.#held.set(replicaId, preparation);
    signal.addEventListener('abort', () => this.#held.get(replicaId) === preparation && void this.discard(replicaId));
    await creating;
  }

  /** The prepared container, if it is the one that this start would create. Otherwise it is removed first. */
  async take(replica: DesiredReplica): Promise<Created | undefined> {
    const replicaId = formatReplicaId(replica);
    const preparation = this.#held.get(replicaId);
    const created = await preparation?.created;
    // The engine fills an empty volume from the image only when it creates a container.
    const isUsable =
      preparation !== undefined &&
      created !== undefined &&
      isDeepStrictEqual(asCreated(preparation.replica), asCreated(replica)) &&
      (await Promise.all(created.directories.map(hasFiles))).every(Boolean);
    if (!isUsable || this.#held.get(replicaId) !== preparation) return void (await this.discard(replicaId));
    this.#held.delete(replicaId);
    this.#taken.add(created.id);
    return created;
  }

  /** Never rejects: the next listing removes what is left. */
  async discard(replicaId: ReplicaId): Promise<void> {
    const preparation = this.#held.get(replicaId);
    this.#held.delete(replicaId);
    if (preparation !== undefined) {
      const removal = preparation.created
        .then((created) => created && this.#remove(created.id))
        .catch((error: unknown) => this.#deps.log.debug({ error: String(error) }, 'prepared container not removed'))
        .finally(() => this.#removing.get(replicaId) === removal && this.#removing.delete(replicaId));
      this.#removing.set(replicaId, removal);
    }
    await this.#removing.get(replicaId);
  }

  /** The listing without prepared containers. Removes those that nobody holds, such as an earlier agent's. */
  async without(summaries: readonly ContainerSummary[]): Promise<ContainerSummary[]> {
    const prepared = summaries.filter((summary) => isPrepared(summary) && !this.#taken.has(summary.Id));
    const left = prepared.filter(({ Labels }) => !this.#held.has(Labels[LABEL.replica] ?? ''));
    for (const { Id, Labels } of left)
      await this.#remove(Id).catch(async (error: unknown) => {
        // An earlier agent may have sent its start. The listing fails then, and the next one shows a replica.
        const { State } = await dockerClient(this.#deps.api).getContainer(Id).inspect();
        if (State.Status !== 'created') throw error;
        this.#deps.log.warn({ copyId: Labels[LABEL.replica], error: String(error) }, 'prepared container not removed');
      });
    return summaries.filter((summary) => !prepared.includes(summary));
  }

  async #create(replica: DesiredReplica, signal: AbortSignal): Preparation['created'] {
    await this.#removing.get(formatReplicaId(replica));
    const engine = await this.#deps.engine(signal);
    const imageMounts = await this.#deps.imageVolumes.mounts(replica, signal);
    const paths = [...replica.spec.volumes, ...imageMounts].map(({ name }) => replicatedPath(replica, name));
    const directories = paths.filter((path) => path !== undefined);
    // The engine would create or fill a volume of its own, on a machine that may never run the task.
    if (directories.length < paths.length) return undefined;
    signal.throwIfAborted();
    return { ...(await createAhead({ ...this.#deps, engine, imageMounts }, replica)), directories };
  }

  /** Without force, so that it cannot end a container that has been started. */
  async #remove(id: string): Promise<void> {
    const docker = dockerClient(this.#deps.api);
    try {
      const { Mounts } = await docker.getContainer(id).inspect();
      await docker.getContainer(id).remove();
      // These only name a directory. The engine keeps one that another container uses.
      const names = Mounts.flatMap(({ Name }) => (Name !== undefined && isBindVolume(Name) ? Name : []));
      await Promise.allSettled(names.map((name) => docker.getVolume(name).remove()));
    } catch (error) {
      if (!(error instanceof EngineError && error.status === 404)) throw error;
    }
  }
}

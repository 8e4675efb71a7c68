import { formatReplicaId, parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaName } from '#model/generation.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import type { KeptContainer } from '#ports/container-layers.ts';
import { passSignal, untilStopped } from './container-end.ts';
import { branchName, type ContainerSummary, isRunning, readLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import { CALL_TIMEOUT_MS, type EngineApi, EngineError, ignoreMissing } from './engine-api.ts';
import { RecentIds } from './waiting.ts';

// A stopped container that is kept for its files and logs is renamed. It is then no replica: it is not listed, and nothing starts
// it again. The slot's next container takes its files over (container-files.ts).

const suffixOf = (id: string): string => `-stopped-${id.slice(0, 12)}`;

/** One that a person has started again counts as a replica, so that reconciliation stops it. */
export const isKeptStopped = ({ Id, Names, State }: Pick<ContainerSummary, 'Id' | 'Names' | 'State'>): boolean =>
  !isRunning(State) && Names?.some((name) => name.endsWith(suffixOf(Id))) === true;

interface Entry {
  readonly replica: ReplicaName;
  isStopped: boolean;
  stopping?: Promise<boolean> | undefined;
}

/** Which containers are kept instead of removed. At most one for each slot, apart from those that are being removed. */
export class StoppedContainers {
  readonly #api: EngineApi;
  readonly #entries = new Map<string, Entry>();
  /** The engine lists these until it has removed them. */
  readonly #givenUp = new RecentIds(BOOT_LIMITS.replicas);
  /** Whether the records want this replica's container kept. */
  keeps: (replica: ReplicaName) => boolean = () => false;

  constructor(api: EngineApi) {
    this.#api = api;
  }

  /** From now on, a removal of this container keeps it for as long as `keeps` says so. */
  register(id: string, replicaId: ReplicaId): void {
    const replica = parseReplicaId(replicaId);
    if (replica !== undefined && this.#isNew(id) && this.keeps(replica))
      this.#entries.set(id, { replica, isStopped: false });
  }

  /** The container is never kept again. */
  unregister(id: string): void {
    this.#givenUp.add(id);
    this.#entries.delete(id);
  }

  /** Finds those that an earlier agent kept. */
  learn(summaries: readonly ContainerSummary[]): void {
    for (const summary of summaries) {
      const replica = isKeptStopped(summary) ? readLabels(summary.Labels) : undefined;
      if (replica !== undefined && this.#isNew(summary.Id)) this.#entries.set(summary.Id, { replica, isStopped: true });
    }
  }

  /** Kills and renames the container. False: it is to be removed instead. Rejects if the engine does not answer. */
  async keep(id: string): Promise<boolean> {
    const entry = this.#entries.get(id);
    if (entry === undefined) return false;
    if (this.keeps(entry.replica)) {
      entry.stopping ??= this.#stopAndRename(id).finally(() => {
        entry.stopping = undefined;
      });
      entry.isStopped = await entry.stopping;
      // The records may have changed meanwhile.
      if (entry.isStopped && this.keeps(entry.replica)) return true;
    }
    this.unregister(id);
    return false;
  }

  /** Leaves a kept container in the engine for good, under a name that marks it as a branch. */
  async makeBranch(id: string): Promise<void> {
    const entry = this.#entries.get(id);
    if (entry === undefined) return;
    const name = branchName(formatReplicaId(entry.replica), id);
    await dockerClient(this.#api).getContainer(id).rename({ name }).catch(ignoreMissing);
    this.unregister(id);
  }

  /** Ids of the stopped containers that are no longer wanted. */
  unwanted(): string[] {
    return [...this.#entries].flatMap(([id, { replica, isStopped }]) => (isStopped && !this.keeps(replica) ? id : []));
  }

  /** Those that are kept, or will be once the engine has renamed them. */
  ended(): KeptContainer[] {
    return [...this.#entries].flatMap(([id, { replica, isStopped, stopping }]) =>
      isStopped || stopping !== undefined ? { id, replica } : [],
    );
  }

  /** The container that is kept for this replica's slot. */
  find(replicaId: ReplicaId): string | undefined {
    const { taskId, slot } = parseReplicaId(replicaId) ?? {};
    return [...this.#entries].findLast(([, { replica }]) => replica.taskId === taskId && replica.slot === slot)?.[0];
  }

  #isNew(id: string): boolean {
    return !this.#entries.has(id) && !this.#givenUp.has(id);
  }

  async #stopAndRename(id: string): Promise<boolean> {
    const signal = AbortSignal.timeout(CALL_TIMEOUT_MS);
    const container = dockerClient(this.#api).getContainer(id);
    try {
      const { Name, State } = await container.inspect();
      if (isRunning(State.Status)) {
        await passSignal(this.#api, id, 'SIGKILL', signal);
        if (!(await untilStopped(this.#api, id, CALL_TIMEOUT_MS, signal))) return false;
      }
      if (!Name.endsWith(suffixOf(id))) await container.rename({ name: `${Name.slice(1)}${suffixOf(id)}` });
      return true;
    } catch (error) {
      if (error instanceof EngineError) return false;
      throw error;
    }
  }
}

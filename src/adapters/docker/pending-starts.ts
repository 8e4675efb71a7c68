import { imageFor } from '#model/image-pin.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId, DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Log } from '#ports/log.ts';
import type { Register } from '#ports/runtime.ts';
import { findInheritance } from './container-files.ts';
import type { ContainerRemovals } from './container-removal.ts';
import type { Owner } from './container-spec.ts';
import { startContainer } from './container-start.ts';
import { type EngineApi, runtimeFailed } from './engine-api.ts';
import { isEngineOutage } from './engine-outage.ts';
import type { ContainerRuntimeState, Engine } from './engine-state.ts';
import type { ImageCheck } from './image-check.ts';
import type { ImageVolumes } from './image-volumes.ts';
import { StartSlots } from './start-slots.ts';
import type { StoppedContainers } from './stopped-containers.ts';
import type { RecentIds } from './waiting.ts';

/** More starts at once gain nothing: the engine works through them one after another. */
const STARTS_AT_ONCE = 8;

export interface PendingStartsDependencies {
  readonly api: EngineApi;
  readonly engine: (signal: AbortSignal) => Promise<Engine>;
  readonly owner: Owner;
  readonly state: ContainerRuntimeState;
  readonly images: ImageCheck;
  readonly imageVolumes: ImageVolumes;
  readonly removals: ContainerRemovals;
  readonly stopped: StoppedContainers;
  /** Hears of the containers of starts that fail. */
  readonly ending: RecentIds;
  readonly log: Log;
}

interface Start {
  readonly done: Promise<ObservedReplica>;
  readonly callOff: AbortController;
}

/** Starts in progress: one for each replica, and at most STARTS_AT_ONCE sent to the engine at a time. */
export class PendingStarts {
  readonly #deps: PendingStartsDependencies;
  readonly #slots = new StartSlots(STARTS_AT_ONCE);
  readonly #starts = new Map<ReplicaId, Start>();

  constructor(deps: PendingStartsDependencies) {
    this.#deps = deps;
  }

  has(replicaId: ReplicaId): boolean {
    return this.#starts.has(replicaId);
  }

  get(replicaId: ReplicaId): Start | undefined {
    return this.#starts.get(replicaId);
  }

  /** Joins the replica's start if one is already in progress. */
  start(
    replica: DesiredReplica,
    register: Register,
    signal: AbortSignal,
    ready?: Promise<void>,
  ): Promise<ObservedReplica> {
    const replicaId = formatReplicaId(replica);
    const pending = this.#starts.get(replicaId);
    if (pending) return pending.done;
    const callOff = new AbortController();
    const done = this.#start(replicaId, replica, register, AbortSignal.any([signal, callOff.signal]), ready).finally(
      () => this.#starts.delete(replicaId),
    );
    this.#starts.set(replicaId, { done, callOff });
    return done;
  }

  async #start(
    replicaId: ReplicaId,
    replica: DesiredReplica,
    register: Register,
    signal: AbortSignal,
    ready: Promise<void> | undefined,
  ): Promise<ObservedReplica> {
    const { api, owner, state, images, removals, ending, log } = this.#deps;
    let leave: (() => void) | undefined;
    const outsideQueue = async <T>(work: () => Promise<T>): Promise<T> => {
      leave?.();
      leave = undefined;
      const result = await work();
      leave = await this.#slots.acquire(signal);
      return result;
    };
    // Data may take long to come: others start meanwhile.
    const untilReady = ready && (() => outsideQueue(() => unlessAborted(ready, signal)));
    try {
      const engine = await this.#deps.engine(signal);
      if (state.containers.size >= BOOT_LIMITS.replicas)
        throw new TaskOrgError('busy', `${BOOT_LIMITS.replicas} replicas exist on this machine already`, {
          retryable: true,
        });
      leave = await this.#slots.acquire(signal);
      await unlessAborted(removals.waitForConflicts(replicaId, replica), signal);
      const imageMounts = await this.#deps.imageVolumes.mounts(replica, signal);
      const inheritance = await findInheritance({ ...this.#deps, rootDir: engine.rootDir }, replica, signal);
      const remove = (id: string, cause?: unknown): Promise<void> => {
        ending.add(id);
        // An engine that did not answer may yet carry out the start. Only the removal of the container rules that out.
        if (isEngineOutage(cause)) this.#deps.stopped.unregister(id);
        return removals.surely(id, engine.cgroups.target(id, replica.spec.cgroupParent));
      };
      return await startContainer(
        { api, engine, owner, state, log, imageMounts, untilReady, remove, inheritance, outsideQueue },
        replica,
        register,
        signal,
      );
    } catch (error) {
      images.forget(imageFor(replica.spec, process.arch));
      if (signal.aborted)
        throw new TaskOrgError('aborted', `start of ${replicaId} was called off`, { cause: error, retryable: true });
      throw runtimeFailed(error, `start of ${replica.spec.name}`);
    } finally {
      leave?.();
    }
  }
}

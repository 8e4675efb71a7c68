import type { DataPart } from '#model/backups.ts';
import { imageFor } from '#model/image-pin.ts';
import type { ReplicaName } from '#model/generation.ts';
import type { ReplicaId, DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ClusterId, NodeId } from '#model/ids.ts';
import type { PauseArbiter } from '#ports/boot.ts';
import type { ContainerAccess } from '#ports/container-access.ts';
import type { ContainerLayers } from '#ports/container-layers.ts';
import type { Log } from '#ports/log.ts';
import type { OutputReader, OutputStart } from '#ports/output-reader.ts';
import type {
  AttachedSession,
  AttachOptions,
  ExecOptions,
  ExecSession,
  Limits,
  LogChunk,
  LogOptions,
  Register,
  ReplicaStats,
  ReplicaUsage,
  Runtime,
  RuntimeEvent,
  StopOptions,
} from '#ports/runtime.ts';
import type { CpuSample } from '../process/process-stats.ts';
import { attachToContainer } from './container-attach.ts';
import { withOneOffs } from './one-off-runtime.ts';
import { containerAccess } from './container-access.ts';
import { execInContainer } from './container-exec.ts';
import { layerParts, saveMemoryOf } from './container-layer.ts';
import { containerLayers } from './container-layers.ts';
import { asTold, learnStarts, ownContainers } from './container-listing.ts';
import { containerLogs } from './container-logs.ts';
import { openContainerOutput } from './container-output.ts';
import { type ContainerSummary, LABEL, readSummary } from './container-spec.ts';
import { CPU_SAMPLE_MS, containerStats } from './container-stats.ts';
import { ContainerUsage } from './container-usage.ts';
import { removeAbandonedSteps } from './container-steps.ts';
import { ContainerStops } from './container-stops.ts';
import { dockerClient } from './docker-client.ts';
import { attempt, EngineApi, runtimeFailed } from './engine-api.ts';
import { volumeParts } from './container-data.ts';
import { ContainerRemovals } from './container-removal.ts';
import { ContainerPauses } from './container-pause.ts';
import { followEvents } from './engine-events.ts';
import { isEngineOutage } from './engine-outage.ts';
import { type ContainerRuntimeState, type Engine, openEngine } from './engine-state.ts';
import { ImageCheck } from './image-check.ts';
import { ImageVolumes } from './image-volumes.ts';
import { PendingStarts } from './pending-starts.ts';
import { isKeptStopped, StoppedContainers } from './stopped-containers.ts';
import { releaseSubPaths } from './sub-path-mounts.ts';
import { RecentIds } from './waiting.ts';
import { containerEndpoint } from './container-address.ts';
import { updateLimits } from './container-limits.ts';

// Replicas as containers of the machine's Docker Engine. The engine is the source of truth: all state is read back from labels.

export interface DockerRuntimeOptions {
  readonly clusterId: ClusterId;
  readonly nodeId: NodeId;
  /** For a sandbox (`Owner`). */
  readonly isolated?: boolean;
  readonly hasHostNetwork?: boolean;
  /** Undefined: DOCKER_HOST, or the default socket. */
  readonly socketPath?: string;
  /** The supervisor, where it fences this runtime's replicas by freezing. */
  readonly arbiter?: PauseArbiter | undefined;
  readonly log: Log;
}

export interface DockerRuntimeDependencies {
  readonly api?: EngineApi;
}

/** The engine is not contacted before the first use. */
export function createDockerRuntime(options: DockerRuntimeOptions, deps: DockerRuntimeDependencies = {}): Runtime {
  const api = deps.api ?? new EngineApi(options.socketPath);
  return withOneOffs(new DockerRuntime(options, api), api, options);
}

class DockerRuntime implements Runtime {
  readonly kind = 'docker';
  readonly layers: ContainerLayers;
  readonly #o: DockerRuntimeOptions;
  readonly #api: EngineApi;
  readonly #state: ContainerRuntimeState = {
    containers: new Map(),
    startedAt: new Map(),
    ended: new Map(),
    stopSignals: new Map(),
  };
  readonly #cpu = new Map<ReplicaId, CpuSample>();
  readonly #usage: ContainerUsage;
  readonly #images: ImageCheck;
  readonly #imageVolumes: ImageVolumes;
  readonly #removals: ContainerRemovals;
  readonly #stopped: StoppedContainers;
  /** Containers whose end was asked for: it is told by the answer, not by an event. */
  readonly #ending = new RecentIds(BOOT_LIMITS.replicas);
  readonly #pauses: ContainerPauses;
  readonly #starting: PendingStarts;
  readonly #stops: ContainerStops;
  readonly #closing = new AbortController();
  #wasListed = false;
  #engine: ReturnType<typeof openEngine> | undefined;

  constructor(options: DockerRuntimeOptions, api: EngineApi) {
    this.#o = options;
    this.#api = api;
    this.#usage = new ContainerUsage(this.#api);
    this.#images = new ImageCheck(api);
    this.#pauses = new ContainerPauses(api, options.arbiter);
    this.#imageVolumes = new ImageVolumes(api, options);
    this.#stopped = new StoppedContainers(api);
    this.#removals = new ContainerRemovals(api, this.#closing.signal, this.#stopped);
    this.layers = containerLayers({ api, state: this.#state, stopped: this.#stopped, removals: this.#removals });
    this.#starting = new PendingStarts({
      api,
      engine: (signal) => this.#opened(signal),
      owner: options,
      state: this.#state,
      images: this.#images,
      imageVolumes: this.#imageVolumes,
      removals: this.#removals,
      stopped: this.#stopped,
      ending: this.#ending,
      log: options.log,
    });
    this.#stops = new ContainerStops({
      api,
      state: this.#state,
      starting: this.#starting,
      pauses: this.#pauses,
      removals: this.#removals,
      stopped: this.#stopped,
      ending: this.#ending,
      log: options.log,
      find: (replicaId, signal) => this.#findToStop(replicaId, signal),
      resume: (replicaId) => this.resume(replicaId),
      forget: (replicaId) => this.#forget(replicaId),
    });
  }

  async connect(signal: AbortSignal): Promise<void> {
    this.#engine = undefined;
    await this.#opened(signal);
  }

  #opened(signal: AbortSignal): ReturnType<typeof openEngine> {
    const released = (engine: Engine) => releaseSubPaths(engine.rootDir, this.#o).then(() => engine);
    this.#engine ??= openEngine(this.#api, signal)
      .then(released)
      .catch((error: unknown) => {
        this.#engine = undefined;
        throw runtimeFailed(error, 'the Docker Engine cannot be used');
      });
    return this.#engine;
  }

  async prepare(replica: DesiredReplica, signal: AbortSignal): Promise<void> {
    await this.#images.need(imageFor(replica.spec, process.arch), signal);
  }

  start(
    replica: DesiredReplica,
    register: Register,
    signal: AbortSignal,
    ready?: Promise<void>,
  ): Promise<ObservedReplica> {
    return this.#starting.start(replica, register, signal, ready);
  }

  stop(replicaId: ReplicaId, options: StopOptions, signal: AbortSignal): Promise<void> {
    return this.#stops.stop(replicaId, options, signal);
  }

  kill(replicaId: ReplicaId, signal: AbortSignal): Promise<void> {
    return this.#stops.kill(replicaId, signal);
  }

  async keepStopped(keeps: (replica: ReplicaName) => boolean): Promise<void> {
    this.#stopped.keeps = keeps;
    await Promise.all(this.#stopped.unwanted().map((id) => this.#removals.discard(id)));
  }

  async signal(replicaId: ReplicaId, name: string, signal: AbortSignal): Promise<void> {
    const container = dockerClient(this.#api, { signal }).getContainer(await this.#need(replicaId, signal));
    await attempt(`signal to ${replicaId}`, container.kill({ signal: name }));
  }

  #forget(replicaId: ReplicaId): void {
    const id = this.#state.containers.get(replicaId)?.id;
    if (id !== undefined) {
      this.#state.startedAt.delete(id);
      this.#state.ended.delete(id);
      this.#state.stopSignals.delete(id);
    }
    this.#state.containers.delete(replicaId);
    this.#cpu.delete(replicaId);
    this.#usage.forget(replicaId);
    void this.#engine?.then(({ pins }) => pins.release(replicaId)).catch(() => {});
  }

  /** After one listing, every container that may run is known here, whether or not the engine still answers. */
  #findToStop(replicaId: ReplicaId, signal: AbortSignal): Promise<string | undefined> {
    return this.#find(replicaId, signal).catch((error: unknown) => {
      if (this.#wasListed && isEngineOutage(error)) return undefined;
      throw error;
    });
  }

  async #find(replicaId: ReplicaId, signal: AbortSignal): Promise<string | undefined> {
    const known = this.#state.containers.get(replicaId);
    if (known) return known.id;
    const found = await this.#summaries(signal, { [LABEL.replica]: replicaId });
    return found.find((c) => c.Labels[LABEL.replica] === replicaId)?.Id;
  }

  async #summaries(signal: AbortSignal, more?: Readonly<Record<string, string>>): Promise<ContainerSummary[]> {
    const all = await attempt('listing', ownContainers(this.#api, this.#o, signal, more));
    this.#stopped.learn(all.filter(({ Id }) => !this.#removals.has(Id)));
    void this.keepStopped(this.#stopped.keeps);
    return all.filter((summary) => !isKeptStopped(summary));
  }

  async list(signal: AbortSignal): Promise<readonly ObservedReplica[]> {
    const engine = await this.#opened(signal);
    const { cgroups, pins } = engine;
    const all = await this.#summaries(signal);
    await attempt(
      'pre_start steps',
      removeAbandonedSteps(this.#api, engine, all, (id) => this.#starting.has(id)),
    );
    const summaries = all.filter((s) => !this.#removals.has(s.Id) && s.Labels[LABEL.replica] !== '');
    await attempt('anonymous volumes', this.#imageVolumes.rescue(summaries, signal));
    await learnStarts(this.#api, engine, this.#state, summaries, signal);
    const replicas: ObservedReplica[] = [];
    const seen = new Set<ReplicaId>();
    for (const summary of summaries) {
      const shown = readSummary(summary, this.#state.startedAt.get(summary.Id) ?? null);
      if (!shown) continue;
      const replica = asTold(this.#state, shown);
      const isInterrupted = !replica.running && (replica.startedAt ?? Number.POSITIVE_INFINITY) < engine.startedAt;
      replicas.push(isInterrupted ? { ...replica, interrupted: true } : replica);
      seen.add(replica.replicaId);
      const isNew = !this.#state.containers.has(replica.replicaId);
      const container = this.#state.containers.get(replica.replicaId) ?? {
        id: summary.Id,
        target: cgroups.target(summary.Id, summary.Labels[LABEL.cgroupParent]),
      };
      this.#state.containers.set(replica.replicaId, container);
      if (replica.running && isNew) await this.#pauses.resumeLeft(replica.replicaId, container, summary.State);
      const pinned = summary.Labels[LABEL.cpuset];
      if (replica.running && pinned !== undefined) pins.restore(replica.replicaId, pinned);
    }
    for (const replicaId of this.#state.containers.keys())
      if (!seen.has(replicaId) && !this.#starting.has(replicaId)) this.#forget(replicaId);
    this.#wasListed = true;
    return replicas;
  }

  events(onEvent: (event: RuntimeEvent) => void, signal: AbortSignal): Promise<void> {
    const told = (event: RuntimeEvent): void => {
      if (event.type === 'exited') {
        const id = this.#state.containers.get(event.replicaId)?.id;
        if (id !== undefined) this.#state.ended.set(id, event.exitCode);
        void this.#engine?.then(({ pins }) => pins.release(event.replicaId)).catch(() => {});
      }
      // Another engine may answer next time: other version, other cgroups.
      if (event.type !== 'exited') this.#engine = undefined;
      onEvent(event);
    };
    // A late event of an earlier container must not end the replica that was started since.
    const isPresent = (replicaId: ReplicaId, id: string): boolean =>
      !this.#ending.has(id) && (this.#state.containers.get(replicaId)?.id ?? id) === id;
    return followEvents(this.#api, this.#o, told, isPresent, AbortSignal.any([signal, this.#closing.signal]));
  }

  async endpoint(replicaId: ReplicaId, port: number, signal: AbortSignal): Promise<{ host: string; port: number }> {
    return containerEndpoint(this.#api, await this.#need(replicaId, signal), port, signal);
  }

  async setLimits(replicaId: ReplicaId, limits: Limits, signal: AbortSignal): Promise<void> {
    const id = await this.#need(replicaId, signal);
    const { pins } = await this.#opened(signal);
    const cores = pins.take(replicaId, limits.cpus, limits.cpuset) ?? pins.all;
    await attempt(`update of ${replicaId}`, updateLimits(this.#api, id, limits, cores, signal));
  }

  async stats(replicaId: ReplicaId, signal: AbortSignal): Promise<ReplicaStats> {
    const id = await this.#need(replicaId, signal);
    const { memoryBytes } = await this.#opened(signal);
    const kept = this.#cpu.get(replicaId);
    const last = kept && Date.now() - kept.atMs >= CPU_SAMPLE_MS ? kept : undefined;
    const { stats, sample } = await attempt(
      `stats of ${replicaId}`,
      containerStats(this.#api, id, last, memoryBytes, signal),
    );
    this.#cpu.set(replicaId, sample);
    return stats;
  }

  async usage(replicaId: ReplicaId, signal: AbortSignal): Promise<ReplicaUsage> {
    const id = await this.#need(replicaId, signal);
    const usage = await attempt(`usage of ${replicaId}`, this.#usage.read(replicaId, id, signal));
    return usage ?? (await this.stats(replicaId, signal));
  }

  async *logs(replicaId: ReplicaId, options: LogOptions, signal: AbortSignal): AsyncGenerator<LogChunk> {
    const id = (await this.#find(replicaId, signal)) ?? this.#stopped.find(replicaId);
    yield* containerLogs(this.#api, id ?? (await this.#need(replicaId, signal)), options, signal);
  }

  async openOutput(replicaId: ReplicaId, from: OutputStart, signal: AbortSignal): Promise<OutputReader | undefined> {
    const id = await this.#find(replicaId, signal);
    if (id === undefined) return undefined;
    return await openContainerOutput(this.#api, await this.#opened(signal), id, from, signal);
  }

  async exec(replicaId: ReplicaId, options: ExecOptions, signal: AbortSignal): Promise<ExecSession> {
    const id = await this.#need(replicaId, signal);
    return attempt(`exec in ${replicaId}`, execInContainer(this.#api, id, options, signal));
  }

  async attach(replicaId: ReplicaId, options: AttachOptions, signal: AbortSignal): Promise<AttachedSession> {
    const id = await this.#need(replicaId, signal);
    return attempt(`attach to ${replicaId}`, attachToContainer(this.#api, id, options, signal));
  }

  async access(replicaId: ReplicaId, signal: AbortSignal): Promise<ContainerAccess> {
    const id = await this.#need(replicaId, signal);
    const target = this.#state.containers.get(replicaId)?.target ?? (await this.#opened(signal)).cgroups.target(id);
    return containerAccess(this.#api, id, target);
  }

  async #need(replicaId: ReplicaId, signal: AbortSignal): Promise<string> {
    const id = await this.#find(replicaId, signal);
    if (id === undefined) throw new TaskOrgError('not_found', `there is no replica ${replicaId} on this machine`);
    return id;
  }

  async dataParts(replica: DesiredReplica, signal: AbortSignal): Promise<readonly DataPart[]> {
    const volumes = await attempt('volumes', volumeParts(this.#api, this.#o, replica, signal));
    return [...volumes, ...(await attempt('writable layer', layerParts(this.#api, this.#o, replica, signal)))];
  }

  imageVolumes(replica: DesiredReplica, signal: AbortSignal, handle?: string): ReturnType<ImageVolumes['of']> {
    return attempt('image volumes', this.#imageVolumes.of(replica, signal, handle));
  }

  imageVolumeParts(
    replica: DesiredReplica,
    retained: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly DataPart[]> {
    return attempt('image volumes', this.#imageVolumes.parts(replica, retained, signal));
  }

  async pause(replicaId: ReplicaId, signal: AbortSignal, forMemory = false): Promise<void> {
    const id = await this.#need(replicaId, signal);
    const container = this.#state.containers.get(replicaId) ?? {
      id,
      target: (await this.#opened(signal)).cgroups.target(id),
    };
    await attempt(`pause of ${replicaId}`, this.#pauses.pause(replicaId, container, signal, forMemory));
  }

  async saveMemory(replicaId: ReplicaId, signal: AbortSignal): Promise<string> {
    return attempt(`memory of ${replicaId}`, saveMemoryOf(this.#api, await this.#need(replicaId, signal), signal));
  }

  async resume(replicaId: ReplicaId): Promise<void> {
    const container = this.#state.containers.get(replicaId);
    if (container !== undefined) await attempt(`resume of ${replicaId}`, this.#pauses.resume(replicaId, container));
  }

  async images(signal: AbortSignal): Promise<readonly string[]> {
    const images = await attempt('images', dockerClient(this.#api, { signal }).listImages());
    return images.flatMap((image) => image.RepoTags ?? []).filter((tag) => !tag.startsWith('<none>'));
  }

  /** The containers go on. */
  async close(): Promise<void> {
    this.#closing.abort();
  }
}

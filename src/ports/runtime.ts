import type { ReplicaName } from '#model/generation.ts';
import type { ReplicaId, DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import type { DataPart } from '#model/backups.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import type { Volume } from '#model/image-volumes.ts';
import type { Step } from '#model/task-hooks.ts';
import type { ContainerAccess } from './container-access.ts';
import type { ContainerLayers } from './container-layers.ts';
import type { OutputReader, OutputStart } from './output-reader.ts';

/** Runs replicas as containers or processes. Every adapter passes test/contract/runtime-contract.ts. */
export interface Runtime {
  readonly kind: 'docker' | 'process';
  /** Reads the engine's settings again. Throws no_runtime if the engine does not answer. */
  connect(signal: AbortSignal): Promise<void>;
  /** Checks the image or command and creates the volumes. Idempotent. Throws image_missing. */
  prepare(replica: DesiredReplica, signal: AbortSignal): Promise<void>;
  /**
   * Creates and starts a replica, or returns the running one of the same id. `register` gets its cgroup or pid before
   * any of its processes runs, so that the supervisor can kill it. An abort leaves nothing running. `ready` resolves
   * when all of its volumes are restored from a backup: no process runs before, and a rejection fails the start.
   */
  start(
    replica: DesiredReplica,
    register: Register,
    signal: AbortSignal,
    ready?: Promise<void>,
  ): Promise<ObservedReplica>;
  /** Stop signal, grace, SIGKILL, then removal. Resolves when no process of the replica is left. Idempotent. */
  stop(replicaId: ReplicaId, options: StopOptions, signal: AbortSignal): Promise<void>;
  /** SIGKILL to all processes at once and removal. Idempotent. */
  kill(replicaId: ReplicaId, signal: AbortSignal): Promise<void>;
  /**
   * From now on `stop` and `kill` keep the files and logs of a replica for which `keeps` is true, and the next replica of its slot
   * starts with them. What is kept is not listed. Removes what `keeps` no longer wants: call it again when its answers change.
   */
  keepStopped?(keeps: (replica: ReplicaName) => boolean): Promise<void>;
  /** Absent where replicas are not containers. */
  readonly layers?: ContainerLayers;
  /** Sends a signal, such as SIGHUP, to the replica's first process. */
  signal?(replicaId: ReplicaId, name: string, signal: AbortSignal): Promise<void>;
  /** Every replica of this cluster on this machine, running or exited. */
  list(signal: AbortSignal): Promise<readonly ObservedReplica[]>;
  /** Streams exits, and `down`/`up` when the engine stops and returns, until `signal` aborts. Does not poll. */
  events(onEvent: (event: RuntimeEvent) => void, signal: AbortSignal): Promise<void>;
  /** Where this machine reaches a TCP port of the replica. Absent where replicas share the machine's network. */
  endpoint?(replicaId: ReplicaId, port: number, signal: AbortSignal): Promise<{ host: string; port: number }>;
  /** Changes the limits of a running replica. Throws if they cannot be enforced. */
  setLimits?(replicaId: ReplicaId, limits: Limits, signal: AbortSignal): Promise<void>;
  stats(replicaId: ReplicaId, signal: AbortSignal): Promise<ReplicaStats>;
  /** The part of `stats` that is sampled all the time, if the runtime can read that more cheaply. */
  usage?(replicaId: ReplicaId, signal: AbortSignal): Promise<ReplicaUsage>;
  /** The replica's output. With `follow`, it continues until the replica ends. */
  logs(replicaId: ReplicaId, options: LogOptions, signal: AbortSignal): AsyncIterable<LogChunk>;
  /** May be called from `register`. Undefined if the replica's output is not logged. */
  openOutput?(replicaId: ReplicaId, from: OutputStart, signal: AbortSignal): Promise<OutputReader | undefined>;
  exec(replicaId: ReplicaId, options: ExecOptions, signal: AbortSignal): Promise<ExecSession>;
  /** The files and processes of the replica's container. Absent where replicas are not containers. */
  access?(replicaId: ReplicaId, signal: AbortSignal): Promise<ContainerAccess>;
  /** Connects to the replica's first process. Call it from `register`, before the process runs. */
  attach?(replicaId: ReplicaId, options: AttachOptions, signal: AbortSignal): Promise<AttachedSession>;
  /** Its volume directories and a process's work directory, created if missing; runtime_failed if inaccessible. */
  dataParts(replica: DesiredReplica, signal: AbortSignal): Promise<readonly DataPart[]>;
  /** Volumes for the VOLUME paths of the image or of the container `handle`. Undefined if that is not here. */
  imageVolumes?(replica: DesiredReplica, signal: AbortSignal, handle?: string): Promise<Volume[] | undefined>;
  /** Like `dataParts`, for those volumes and for the `retained` parts, which the image need not declare. */
  imageVolumeParts?(
    replica: DesiredReplica,
    retained: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly DataPart[]>;
  /**
   * Halts every process of a running replica until `resume`, so that its data does not change. A starting agent resumes every
   * paused replica. `forMemory`: `saveMemory` follows.
   */
  pause(replicaId: ReplicaId, signal: AbortSignal, forMemory?: boolean): Promise<void>;
  /**
   * Saves the memory of a paused replica and leaves it paused. Resolves with the checkpoint's directory, which the caller
   * removes. Throws refused with the reason. Absent if the runtime has no checkpoints.
   */
  saveMemory?(replicaId: ReplicaId, signal: AbortSignal): Promise<string>;
  /** Idempotent; no error when the replica is gone. */
  resume(replicaId: ReplicaId): Promise<void>;
  /** Images present, as references `name:tag`. Empty for runtimes without images. */
  images(signal: AbortSignal): Promise<readonly string[]>;
  close(): Promise<void>;
}

/** `created` is given once, where replicas are containers. It is valid until the call resolves. */
export type Register = (how: KillTarget, created?: CreatedReplica) => Promise<void>;

/** A replica that has its data and its container, but no process yet. */
export interface CreatedReplica {
  /**
   * Runs another container with the replica's mounts, address and variables, and removes it once `read` has settled. It is registered
   * in the replica's place meanwhile. Throws refused if the engine cannot run it.
   */
  runStep<T>(step: StepOptions, read: (session: AttachedSession) => Promise<T>): Promise<T>;
}

export type StepOptions = Step & Pick<ExecOptions, 'env'>;

/** 0 leaves a limit as it is. */
export type Limits = Pick<DesiredReplica['spec'], 'cpus' | 'cpuset' | 'memoryBytes'>;

export interface StopOptions {
  readonly stopSignal: string;
  /** 0: killed at once. */
  readonly graceMs: number;
  /** Saves its memory for the slot's next replica. On failure it stops normally, and that replica reports why. */
  readonly memory?: boolean;
  /** Called when the grace has passed and the replica is about to be killed. */
  readonly onGraceExpired?: () => void;
  /** Keep the replica's data on this machine as a branch, which no replica uses, instead of removing it. */
  readonly keep?: boolean;
}

export type RuntimeEvent =
  | {
      readonly type: 'exited';
      readonly replicaId: ReplicaId;
      readonly exitCode: number | null;
      readonly oomKilled: boolean;
    }
  | { readonly type: 'down'; readonly reason: string }
  | { readonly type: 'up' };

export interface ReplicaStats {
  /** Cores in use, e.g. 1.5. */
  readonly cpuCores: number;
  /** 0 if it cannot be measured, as without the kernel's memory cgroup. */
  readonly memoryBytes: number;
  /** The part of it that is no cache. Absent: unknown. */
  readonly unreclaimableBytes?: number;
  readonly memoryLimitBytes: number | null;
  readonly networkRxBytes: number;
  readonly networkTxBytes: number;
  readonly diskReadBytes: number;
  readonly diskWriteBytes: number;
  readonly pids: number;
}

export type ReplicaUsage = Pick<ReplicaStats, 'cpuCores' | 'memoryBytes' | 'unreclaimableBytes'>;

export const readUsage = async (
  runtime: Runtime | undefined,
  replicaId: ReplicaId,
  signal: AbortSignal,
): Promise<ReplicaUsage | undefined> =>
  await (runtime?.usage?.(replicaId, signal) ?? runtime?.stats(replicaId, signal));

export interface LogOptions {
  readonly follow: boolean;
  /** Last lines, of both streams together; negative: as many as the limit allows. */
  readonly tail: number;
  readonly timestamps: boolean;
  /** Leave out the output that a container took over from earlier ones. */
  readonly lastRun?: boolean;
}

export interface LogChunk {
  readonly stream: 'stdout' | 'stderr';
  readonly data: Uint8Array;
}

export interface ExecOptions {
  readonly command: readonly string[];
  readonly env: Readonly<Record<string, string>>;
  readonly tty: boolean;
  readonly interactive: boolean;
  /** The output and exit code are not needed, so a runtime may start the command and return an ended session. */
  readonly detach?: boolean;
  readonly privileged?: boolean;
  readonly user: string;
  readonly workdir: string;
  readonly size: { readonly columns: number; readonly rows: number } | null;
}
export interface ExecSession {
  readonly output: AsyncIterable<LogChunk>;
  write(data: Uint8Array): Promise<void>;
  closeInput(): void;
  resize(columns: number, rows: number): Promise<void>;
  readonly exitCode: Promise<number>;
}

export type AttachOptions = Pick<ExecOptions, 'tty' | 'interactive'> & {
  /** The session carries no output. */
  readonly inputOnly?: boolean;
};
export interface AttachedSession extends ExecSession {
  /** Does nothing once the process has ended. */
  signal(name: string): Promise<void>;
}

import type { DataBase } from '#model/backups.ts';
import type { ReplicaFact } from '#model/facts.ts';
import type { Generation } from '#model/generation.ts';
import type { TaskId, WallMs } from '#model/ids.ts';
import type { Incident, IncidentKind } from '#model/incidents.ts';
import type { HealthCheck, TaskSpec } from '#model/task-spec.ts';
import type { LeaseDeadline, LeaseKey } from '../lease/types.ts';
import type { Precedence } from '../starts/precedence.ts';
import type { StartRank } from '../starts/start-order.ts';
import type { RunReport } from '#model/commands.ts';
import type { ReplicaCause } from '#model/cause.ts';

// The events and effects of reconciliation, which compares the replicas assigned to this machine (desired) with those
// in its runtimes (observed). Containers have the restart policy `no`, so only this core starts anything.

/** A replica is one (task, slot, generation, spec version) on this machine. */
export interface DesiredReplica extends LeaseKey {
  /** The generation in the replica's local id, if it differs: a provisional replica keeps its id when it is adopted. */
  readonly runsAs?: Generation;
  readonly specVersion: number;
  readonly spec: TaskSpec;
  /** Exclusive replicas start only after their first acknowledged lease renewal. */
  readonly exclusive: boolean;
  /** The backup its data begins with, unless this machine has newer data of it. Absent: no backup, or no data yet. */
  readonly base?: DataBase;
  /** Another task waits for it to complete. Set only where the restart policy is `no`. */
  readonly isAwaited?: true;
  /** It takes over from a replica that was lost or moved. */
  readonly isSuccessor?: true;
  /** Its predecessor was stopped on purpose. */
  readonly precedence?: Precedence;
  /** Set for the tasks of a stack. */
  readonly startRank?: StartRank;
  /** Other replicas were evicted to make room for this one. */
  readonly evicts?: true;
  /** Its task has a measured need, so its end makes room. */
  readonly isMeasured?: true;
  /** Directories of its group's volumes on this machine, by name. Set just before the start. */
  readonly sharedVolumes?: ReadonlyMap<string, string>;
  /** The directory in a replicated volume that holds its data. Absent: the runtime keeps it. Set just before the start. */
  readonly dataRoot?: string;
  /** The directory in its group's data that holds the members' image volumes. Set just before the start. */
  readonly memberRoot?: string;
  /** For `spec.namespaces`: the handles of the containers that it joins. Set just before the start. */
  readonly joined?: TaskSpec['namespaces'];
  /** The host name of its slot. Absent: `spec.hostname`, or the engine's choice. Set just before the start. */
  readonly hostname?: string;
  /** The file of this machine that is its standard input. Set just before the start. */
  readonly stdinFile?: string;
  /** The sources in `spec.binds` that the peer has created. Set just before the start. */
  readonly ownBinds?: readonly string[];
  /** Variables that were decrypted for this start. A runtime must not store their values. */
  readonly secretEnv?: readonly string[];
  /** Chosen for this start: the engine's network, the container's address on it, and its DNS server. */
  readonly network?: {
    readonly name: string;
    readonly address: string;
    readonly dns: string;
    /** Host names of other containers, for which the engine's resolver must not answer. */
    readonly hostnames?: readonly string[];
  };
  /** GPUs chosen for this start: an NVIDIA index, or the path of a render node. */
  readonly gpuIds?: readonly string[];
}

/** `TASKID.SLOT.GENERATION.SPECVERSION`: a replica's id in labels, directories and the supervisor's registry. */
export type ReplicaId = string;

/** A replica that exists on this machine, wanted or not. */
export interface PresentReplica {
  readonly replicaId: ReplicaId;
  readonly taskId: TaskId;
  readonly slot: number;
  /** The current generation. After an adoption, `replicaId` still contains the provisional one. */
  readonly generation: Generation;
  readonly wanted: boolean;
  /** Being stopped because another replica of its slot was chosen. */
  readonly lost: boolean;
}

/** A replica that a runtime found on the machine, identified by its labels. */
export interface ObservedReplica extends LeaseKey {
  readonly replicaId: ReplicaId;
  readonly specVersion: number;
  readonly runtime: 'docker' | 'process';
  readonly handle: string;
  readonly running: boolean;
  readonly startedAt: WallMs | null;
  readonly exitCode: number | null;
  /** It ended while its runtime or its machine restarted, so its exit code says nothing about its work. */
  readonly interrupted?: true;
  /** On the service network. */
  readonly address?: string;
  readonly ports: ReplicaFact['ports'];
  /** After a start: how it differed from what was requested. */
  readonly note?: string;
  /** The image's HEALTHCHECK with the task's timing; absent when the task replaces or disables it. */
  readonly imageHealthCheck?: HealthCheck;
  readonly gpuIds?: readonly string[];
}

export type ReconcileEvent =
  | { readonly type: 'tick' }
  /** All replicas assigned here. `current`: the records are up to date (ReadIndex), so others may be stopped. */
  | {
      readonly type: 'desired';
      readonly replicas: readonly DesiredReplica[];
      readonly current: boolean;
      /** Replicas that lost to another of their slot. They stop even without `current`, and their data is kept. */
      readonly lost?: readonly ReplicaId[];
      /** Replicas whose task no longer exists, or whose stack has gone to Docker. */
      readonly removed?: readonly ReplicaId[];
      /** Stop graces from a stop or restart command, which override the specs. 0 also kills a stop in progress. */
      readonly graces?: ReadonlyMap<ReplicaId, number>;
    }
  /** All replicas of a runtime, sent after the agent starts or the engine returns. Unlisted replicas are gone. */
  | { readonly type: 'listing'; readonly runtime: 'docker' | 'process'; readonly replicas: readonly ObservedReplica[] }
  | { readonly type: 'runtime-down'; readonly runtime: 'docker' | 'process'; readonly reason: string }
  /** The answer to `measure-load`. The driver also sends one when it starts, which turns the pacing of starts on. */
  | {
      readonly type: 'load';
      readonly cores: number;
      /** The processors, the disks or the memory had nothing to spare during the measurement. */
      readonly isBusy: boolean;
      /** The CPU time of each replica since its start, where it is known. */
      readonly cpuMs: ReadonlyMap<ReplicaId, number>;
    }
  /** The start of an exclusive replica has prepared all that runs nothing, and now needs its lease. */
  | { readonly type: 'launching'; readonly replicaId: ReplicaId }
  /** `hasHook`: its `postStart` hooks run now, and `hook-ended` follows unless it is stopped first. */
  | { readonly type: 'started'; readonly replica: ObservedReplica; readonly hasHook?: true }
  /** An empty `error` means success. */
  | { readonly type: 'hook-ended'; readonly replicaId: ReplicaId; readonly error: string }
  /** Progress text of a slow start, for users. May be sent repeatedly. */
  | {
      readonly type: 'start-progress';
      readonly replicaId: ReplicaId;
      readonly words: string;
      readonly cause?: ReplicaCause | undefined;
    }
  | {
      readonly type: 'start-failed';
      readonly replicaId: ReplicaId;
      readonly error: string;
      readonly cause?: ReplicaCause | undefined;
      readonly retryable: boolean;
      /** The cause lies with this machine, so another one may succeed. */
      readonly machineFault?: boolean;
    }
  /** Something that the driver or the supervisor did to a replica, for `why` and `events`. */
  | { readonly type: 'incident'; readonly replicaId: ReplicaId; readonly kind: IncidentKind; readonly reason: string }
  /** The run cannot work any more, through no fault of its own. It is stopped and started again, whatever its restart policy. */
  | { readonly type: 'restart'; readonly replicaId: ReplicaId; readonly reason: string }
  /** The peer is about to have the supervisor kill it, so its exit is not its own. */
  | { readonly type: 'killing'; readonly replicaId: ReplicaId }
  | {
      readonly type: 'exited';
      readonly replicaId: ReplicaId;
      readonly exitCode: number | null;
      readonly error: string;
      readonly isOutOfMemory?: true;
    }
  | { readonly type: 'stopped'; readonly replicaId: ReplicaId }
  | { readonly type: 'stop-failed'; readonly replicaId: ReplicaId; readonly error: string }
  | {
      readonly type: 'health';
      readonly replicaId: ReplicaId;
      readonly ok: boolean;
      readonly output: string;
      /** A backup had paused the replica, so the check was not run; or paused it during the check. */
      readonly pause?: 'skipped' | 'interrupted';
      /** The check timed out while the machine was overloaded. */
      readonly isLate?: true;
    }
  /** An exclusive replica's lease was renewed or, if the deadline is undefined, was refused or has expired. */
  | ({ readonly type: 'lease' } & LeaseDeadline)
  /**
   * `data-lost`: the machine restarted since the run, so its last writes may never have reached the disk.
   * `recorded` with an error: the results are not acceptable, and the run fails.
   */
  | {
      readonly type: 'backed-up';
      readonly replicaId: ReplicaId;
      readonly result: 'recorded' | 'failed' | 'data-lost';
      readonly error: string;
    }
  /** The master has committed the end of this replica's run: it may be forgotten. */
  | { readonly type: 'end-committed'; readonly replicaId: ReplicaId };

export type ReconcileEffect =
  /** Prepare the image and volumes, register with the supervisor, and start. Answered by started or start-failed. */
  | { readonly type: 'start'; readonly replicaId: ReplicaId; readonly replica: DesiredReplica }
  /** If graceful: signal, wait, kill, remove. Otherwise kill and remove. Answered by stopped or stop-failed. */
  | {
      readonly type: 'stop';
      readonly replicaId: ReplicaId;
      readonly runtime: 'docker' | 'process';
      readonly graceful: boolean;
      readonly stopSignal: string;
      readonly graceMs: number;
      readonly reason: string;
      /** Keep the replica's data on this machine, as a branch. */
      readonly keep: boolean;
      /** Set if its `preStop` hooks are to run. */
      readonly spec?: TaskSpec;
    }
  | { readonly type: 'check-health'; readonly replicaId: ReplicaId; readonly replica: DesiredReplica }
  /** Save the results of a run that has exited for good. Answered by backed-up. */
  | {
      readonly type: 'back-up';
      readonly replicaId: ReplicaId;
      readonly replica: DesiredReplica;
      readonly hasSucceeded: boolean;
      readonly needsBackup: boolean;
    }
  /** Measure the machine's load for a moment. Answered by load. */
  | { readonly type: 'measure-load'; readonly replicaIds: readonly ReplicaId[] }
  /** A replica used this much CPU time until it was ready. */
  | { readonly type: 'start-cost'; readonly taskId: TaskId; readonly cpuMs: number }
  | { readonly type: 'incident'; readonly incident: Incident }
  /** The facts of this machine's replicas changed. */
  | { readonly type: 'facts' }
  /** Ask the master to commit `slot.end` for a run that has ended for good. Repeated until end-committed. */
  | {
      readonly type: 'end';
      readonly run?: RunReport;
      readonly replicaId: ReplicaId;
      readonly key: LeaseKey;
      readonly outcome: 'finished' | 'failed';
      readonly exitCode: number | null;
      readonly error: string;
    }
  /** No replica runs or will run here under this key, so the lease holder may report it as released. */
  | { readonly type: 'released'; readonly key: LeaseKey };

/** The effects that the machine's runtimes and data layer carry out. */
export type RuntimeEffect = Extract<
  ReconcileEffect,
  { type: 'start' | 'stop' | 'check-health' | 'back-up' | 'measure-load' }
>;

export type EventOf<T extends ReconcileEvent['type']> = Extract<ReconcileEvent, { type: T }>;

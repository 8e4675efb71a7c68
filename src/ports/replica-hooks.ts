import type { DesiredReplica, ReplicaId } from '#core/reconcile/types.ts';
import type { CreatedReplica, Runtime } from './runtime.ts';
import type { ReplicaCause } from '#model/cause.ts';
import type { OnProgress } from '#model/progress.ts';

/**
 * Runs before every start of a replica, ahead of the restore of its data, and returns the replica as it is to be started. Changes
 * stay on this machine. It may wait for as long as `signal` allows; throwing fails the start.
 */
export type PreStartHook = (
  replica: DesiredReplica,
  start: {
    readonly runtime: Runtime;
    readonly signal: AbortSignal;
    readonly onProgress: (message: string, cause?: ReplicaCause) => void;
    /** Adds a step for when the replica's data is in place, before its command is looked up. Throwing fails the start. */
    readonly afterRestore?: (step: () => Promise<void>) => void;
    /** Adds a step for when the replica has been created but none of its processes runs yet. Throwing fails the start. */
    readonly beforeRun?: (step: (created?: CreatedReplica) => Promise<void>) => void;
    /** Sets the step for when the replica runs. It counts as started only afterwards. A returned text says why the step failed. */
    readonly afterStart?: (step: (signal: AbortSignal) => Promise<string | undefined>) => void;
  },
) => Promise<DesiredReplica>;

/** Runs in a graceful stop of a running replica, before its stop signal. A returned text says why it failed; the stop goes on. */
export type BeforeStopHook = (
  replicaId: ReplicaId,
  spec: DesiredReplica['spec'],
  runtime: Runtime,
  signal: AbortSignal,
) => Promise<string | undefined>;

/**
 * Runs after a job's task has exited for good and before its end is reported, while its files and output can still be read. If
 * one hook throws, the error is shown and all run again, as they do after a restart of the agent. A returned text fails a run that
 * exited with 0. `signal` aborts when the replica is removed. Not called for a task that is stopped or interrupted.
 */
export type BeforeEndHook = (
  replica: DesiredReplica & { readonly replicaId: ReplicaId; readonly hasSucceeded: boolean },
  signal: AbortSignal,
) => Promise<string | undefined>;

/** Restores a replica's data before it starts and saves it after it stops. */
export interface DataHooks {
  /** Restores the replica's data if needed. `tell` reports progress. Throws if a required backup is unavailable. */
  beforeStart(replica: DesiredReplica, runtime: Runtime, signal: AbortSignal, tell?: OnProgress): Promise<void>;
  /** Wraps the runtime's start, which may have to wait for a snapshot of volumes that the replica shares. */
  aroundStart?<T>(replica: DesiredReplica, runtime: Runtime, signal: AbortSignal, start: () => Promise<T>): Promise<T>;
  /** Whether the backup that the replica starts from contains all of its volumes. False if that is not known yet. */
  bringsAll(replica: DesiredReplica, signal: AbortSignal): Promise<boolean>;
  /** Cancels any snapshot, so nothing stays paused. True if the backup service, not the runtime, keeps the data. */
  beforeStop(replicaId: ReplicaId): Promise<boolean>;
  /** A replica that is not stopped gracefully is killed once this resolves. Never throws. */
  beforeKill?(replicaId: ReplicaId): Promise<void>;
  /** After a replica has exited for good, with 0 or as a task of a job: records a backup of all that it wrote, or throws. */
  afterCompletion(replicaId: ReplicaId, replica: DesiredReplica, signal: AbortSignal): Promise<void>;
  /** Whether the memory of a replica that is being stopped must be saved. */
  takesMemory(replicaId: ReplicaId): boolean;
  /**
   * `inOrder`: the replica exited by itself or on its stop signal, so a final backup is taken. A slot that is being moved is
   * handed over however its replica ended. Never throws.
   */
  afterStop(replicaId: ReplicaId, inOrder: boolean): Promise<void>;
}

import { isStarted, type ReplicaFact, type ReplicaState } from '#model/facts.ts';
import { compareGeneration } from '#model/generation.ts';
import { assertNever, type MonoMs, type WallMs } from '#model/ids.ts';
import type { HealthCheck, TaskSpec } from '#model/task-spec.ts';
import { leaseText, slotText } from '../lease/keys.ts';
import type { LeaseKey } from '../lease/types.ts';
import type { Precedence } from '../starts/precedence.ts';
import { formatReplicaId } from './replica-id.ts';
import type { ReplicaId, DesiredReplica, ObservedReplica } from './types.ts';

// Reconciliation's state for one replica (container or process), its restart policy, and the fact that reports it.

export type Phase =
  /** Not running. Starts once it is desired and nothing blocks it (lease, older replica, runtime, start queue). */
  | 'waiting'
  /** A `start` effect is in flight. */
  | 'starting'
  | 'running'
  /** The runtime does not answer, so the replica may or may not be running. */
  | 'lost'
  /** The run has exited. The restart policy is applied once the replica is known to be desired. */
  | 'exited'
  /** Exited for good; its last backup, or the results of a job's task, are not saved yet. */
  | 'backing-up'
  /** Waits out its restart back-off. */
  | 'backoff'
  /** Cannot start on this machine; tried again slowly. */
  | 'blocked'
  /** A `stop` effect is in flight, or will be repeated. */
  | 'stopping'
  /** Finished or failed for good under this generation. */
  | 'ended';

export interface Exit {
  /** Learned from a listing: it ended while the agent or the runtime was down. */
  readonly unobserved?: true;
  /** Ended by a restart of its runtime or its machine. */
  readonly interrupted?: true;
  readonly isBackedUp?: true;
  /** Why the run fails although it exited with 0. */
  readonly rejection?: string;
  readonly exitCode: number | null;
  readonly error: string;
  readonly cause?: ReplicaFact['cause'];
}

export interface Replica {
  readonly id: ReplicaId;
  /** The generation rises when the master adopts a provisional replica (one started during a partition). */
  key: LeaseKey;
  keyText: string;
  readonly slotText: string;
  readonly specVersion: number;
  readonly runtime: 'docker' | 'process';
  desired: DesiredReplica | undefined;
  /** Kept after the replica is no longer desired, for its stop signal and grace. */
  spec: TaskSpec | undefined;
  /** Its task has a measured need. Kept like `spec`. */
  isMeasured: boolean;
  /** Whether it needs a lease. Undefined if it was found on the machine and not desired since the agent started. */
  exclusive: boolean | undefined;
  phase: Phase;
  /** A container or process, running or not, may exist in the runtime. */
  present: boolean;
  /** Another replica of its slot was chosen, so this one stops and its data is kept. Unrelated to the phase `lost`. */
  lost: boolean;
  /** Fenced by the supervisor until its lease is renewed. */
  frozen: boolean;
  /** The peer has ordered this run killed, as when its volume has stopped working. */
  isKilled: boolean;
  startOut: boolean;
  /** The start in flight may have begun to run something. Until then the driver waits for a valid lease. */
  isLaunching: boolean;
  /** The number of unanswered stops. A kill may follow a graceful stop, and each is answered. */
  stopsOut: number;
  /** A stop has succeeded since the last one was sent. */
  stopSeen: boolean;
  graceful: boolean;
  /** The grace of the last stop that was sent. */
  graceMs: number;
  stopTries: number;
  /** If set, the restart policy is applied to this exit once the replica has stopped. */
  exitOnceStopped: Exit | undefined;
  exit: Exit | undefined;
  outcome: 'finished' | 'failed';
  endCommitted: boolean;
  endTries: number;
  backupFailures: number;
  startedAt: WallMs | null;
  startedMono: MonoMs | undefined;
  /** Restarts under this generation, counted as Docker counts them: never reset. */
  restarts: number;
  /** Of the run before the latest of these restarts. */
  restartedAfter: number | null;
  /** Why a run was interrupted. Reported with the next start, which never comes if the slot has moved meanwhile. */
  restartReason: string | undefined;
  /** Restarts in quick succession: the exponent of the back-off. */
  streak: number;
  startTries: number;
  /** The typed cause of `error`, until a start succeeds. */
  cause?: ReplicaFact['cause'] | undefined;
  health: ReplicaFact['health'];
  /** This or an earlier run passed a health check or, without a check, lasted a while. */
  hasServed: boolean;
  /** This run has passed a check. Unlike `health`, it outlasts a freeze and an outage of the runtime. */
  hasPassed: boolean;
  healthFailures: number;
  healthOut: boolean;
  /** Failed checks that a backup interrupted, since the last one that passed. */
  healthInterruptions: number;
  /** Since when every check has timed out on an overloaded machine. */
  healthLateSince: number | undefined;
  imageHealthCheck: HealthCheck | undefined;
  error: string;
  handle: string;
  address: string | undefined;
  ports: ReplicaFact['ports'];
  /** Set until it runs. */
  precedence?: Precedence | undefined;
  /** Order of arrival, for the start queue. */
  readonly order: number;
}

/** Returns the replica with the generation of its local id: after an adoption, the provisional one. */
export function asNamed(desired: DesiredReplica): DesiredReplica {
  const { runsAs, ...named } = desired;
  return runsAs === undefined ? desired : { ...named, generation: runsAs };
}

export function createReplica(
  of: DesiredReplica | ObservedReplica,
  runtime: 'docker' | 'process',
  order: number,
): Replica {
  const key: LeaseKey = { taskId: of.taskId, slot: of.slot, generation: of.generation };
  return {
    id: formatReplicaId(of),
    key,
    keyText: leaseText(key),
    slotText: slotText(key),
    specVersion: of.specVersion,
    runtime,
    desired: undefined,
    spec: undefined,
    isMeasured: false,
    exclusive: undefined,
    phase: 'waiting',
    present: false,
    lost: false,
    frozen: false,
    isKilled: false,
    startOut: false,
    isLaunching: false,
    stopsOut: 0,
    stopSeen: false,
    graceful: true,
    graceMs: 0,
    stopTries: 0,
    exitOnceStopped: undefined,
    exit: undefined,
    outcome: 'failed',
    endCommitted: false,
    endTries: 0,
    backupFailures: 0,
    startedAt: null,
    startedMono: undefined,
    restarts: 0,
    restartedAfter: null,
    restartReason: undefined,
    streak: 0,
    startTries: 0,
    health: 'none',
    hasServed: false,
    hasPassed: false,
    healthFailures: 0,
    healthOut: false,
    healthInterruptions: 0,
    healthLateSince: undefined,
    imageHealthCheck: undefined,
    error: '',
    handle: '',
    address: undefined,
    ports: [],
    order,
  };
}

/** Whether processes of the replica may exist now. */
export const mayRun = (replica: Replica): boolean =>
  replica.phase === 'starting' ||
  replica.phase === 'running' ||
  replica.phase === 'lost' ||
  replica.phase === 'stopping';

/** Order of two replicas of one slot: generation, then spec version. */
export const compareReplicas = (
  a: Pick<DesiredReplica, 'generation' | 'specVersion'>,
  b: Pick<DesiredReplica, 'generation' | 'specVersion'>,
): number => compareGeneration(a.generation, b.generation) || a.specVersion - b.specVersion;

/** An interrupted run has not succeeded, even if it exited with 0 on the engine's stop signal. */
export function listedExit({ exitCode, interrupted }: ObservedReplica): Exit {
  if (!interrupted) return { exitCode, error: '', unobserved: true };
  const error = 'interrupted by a restart of the engine or the machine';
  return { exitCode: exitCode === 0 ? null : exitCode, error, unobserved: true, interrupted };
}

/** Unknown, SIGKILL, SIGTERM, and what Docker reports after a power cut. */
const KILLED_EXIT_CODES = [null, 137, 143, 255];

export const mayBeKill = (exit: Exit | undefined): boolean => KILLED_EXIT_CODES.includes(exit?.exitCode ?? null);

export const isInterrupted = (exit: Exit): boolean => exit.interrupted ?? (exit.unobserved === true && mayBeKill(exit));

export type AfterExit =
  | { readonly restart: true }
  | { readonly restart: false; readonly outcome: 'finished' | 'failed'; readonly error: string };

/** Applies the restart policy, which follows Docker's, to an exit. */
export function afterExit(spec: TaskSpec, restarts: number, exit: Exit): AfterExit {
  const ok = exit.exitCode === 0;
  if (ok && exit.rejection !== undefined) return { restart: false, outcome: 'failed', error: exit.rejection };
  const { policy, maxAttempts } = spec.restart;
  const outcome = ok ? 'finished' : 'failed';
  const error = ok ? '' : exit.error || `exited with code ${exit.exitCode ?? 'unknown'}`;
  if (policy === 'no' || (policy === 'on-failure' && ok)) return { restart: false, outcome, error };
  if (maxAttempts > 0 && restarts >= maxAttempts) {
    return { restart: false, outcome, error: ok ? '' : `${error}; gave up after ${restarts} restarts` };
  }
  return { restart: true };
}

function stateOf(replica: Replica): ReplicaState {
  switch (replica.phase) {
    case 'waiting':
      return 'preparing';
    case 'starting':
      return 'starting';
    case 'running':
    case 'lost':
      return 'running';
    case 'exited':
      return 'stopped';
    case 'backoff':
      return 'backoff';
    case 'blocked':
      return 'failed';
    case 'backing-up':
    case 'stopping':
      return 'stopping';
    case 'ended':
      return replica.outcome;
    default:
      return assertNever(replica.phase, 'phase');
  }
}

const FROZEN_NOTE = 'frozen: its lease expired; it resumes when the master renews it';
const LATE_NOTE = 'its health is not known, because its checks time out while its machine is overloaded';

/** It keeps its health, and so its clients, but nobody may take that for an observation. */
const hasLateChecks = ({ phase, health, healthLateSince }: Replica): boolean =>
  phase === 'running' && health === 'healthy' && healthLateSince !== undefined;

/** The task's own check, or else its image's. */
export function healthCheckOf({ desired, imageHealthCheck }: Replica): HealthCheck | undefined {
  if (desired === undefined) return undefined;
  return desired.spec.healthCheck ?? imageHealthCheck;
}

/** What a replica reports while it waits in the start queue. */
export const QUEUED = { error: 'waits for its turn to start', cause: { kind: 'queued' } } as const;

export function factOf(replica: Replica, waitsFor: string): ReplicaFact {
  const lateNote = hasLateChecks(replica) ? LATE_NOTE : '';
  const state = stateOf(replica);
  return {
    taskId: replica.key.taskId,
    slot: replica.key.slot,
    generation: replica.key.generation,
    ...(replica.specVersion > 1 && { specVersion: replica.specVersion }),
    state,
    // Its checks are suspended, and `none` would count as passing them.
    health: (replica.frozen || replica.phase === 'lost') && healthCheckOf(replica) ? 'starting' : replica.health,
    ...(replica.hasServed && replica.health !== 'healthy' && { hasServed: true }),
    startedAt: replica.startedAt,
    exitCode: isStarted(state) ? replica.restartedAfter : (replica.exit?.exitCode ?? null),
    restarts: replica.restarts,
    error: (replica.frozen ? FROZEN_NOTE : replica.error) || (replica.phase === 'waiting' ? waitsFor : lateNote),
    ...(replica.frozen
      ? { cause: { kind: 'frozen' } }
      : replica.cause && replica.error !== '' && { cause: replica.cause }),
    handle: replica.handle,
    ...(replica.address !== undefined && { address: replica.address }),
    ports: replica.ports,
  };
}

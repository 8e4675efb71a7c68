import type { StandbyFact } from '#model/facts.ts';
import type { ReconcileEvent } from '#core/reconcile/types.ts';
import type { NodeId } from '#model/ids.ts';
import type { Room } from '#model/needs.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { BeforeEndHook, BeforeStopHook, PreStartHook } from '#ports/replica-hooks.ts';
import type { StreamServer } from '#ports/transport.ts';
import type { ApiContext } from './api/context.ts';
import type { ViewHook } from './api/feature-views.ts';
import type { Routes } from './api/openapi.ts';

/** A part of the peer RPC. Both return undefined for a method that is not theirs. */
export interface RpcHandler {
  onRequest?(method: string, payload: Uint8Array, signal: AbortSignal, from: NodeId): Promise<Uint8Array> | undefined;
  onStream?: StreamServer;
}

/** The part of a feature that runs in the agent. Creating it must be cheap: load heavy code on first use. */
export interface FeatureService extends RpcHandler {
  /** Adds routes below `/v1`. */
  routes?(app: Routes, api: ApiContext): void;
  /** Adds routes outside `/v1`, and hooks for all routes. */
  rootRoutes?(app: Routes, api: ApiContext): void;
  readonly views?: ViewHook;
  /** Called once all routes can answer. */
  onApiReady?(): Promise<void>;
  /** Throws if a submitted spec cannot work. For checks that take time; `before` is the spec that it replaces. */
  verifySpec?(spec: TaskSpec, before: TaskSpec | undefined): Promise<void>;
  /** Before a command, a signal or a restart: brings the task's replicas the files that the user has saved. Returns warnings. */
  beforeCommand?(task: TaskRecord, signal: AbortSignal): Promise<readonly string[]>;
  readonly preStart?: PreStartHook;
  readonly beforeStop?: BeforeStopHook;
  readonly beforeEnd?: BeforeEndHook;
  /** What the runtimes report about this machine's replicas, just before reconciliation hears it. Must not throw. */
  onReplicaEvent?(event: ReconcileEvent): void;
  /** For what lasts as long as a lease: resolves when it follows the supervisor's present deadlines, longer or shorter. */
  applyDeadlines?(): Promise<void>;
  /** What does not work on this machine, and what to do about it. Call `onHostChanged` after a change. */
  problems?(): readonly string[];
  /** Read whenever this machine's facts are published. */
  standbys?(): readonly StandbyFact[];
  room?(): Room | undefined;
  /** Run from the agent's start to its stop. What keeps failing is published as a fault of this machine. */
  readonly checks?: readonly MachineCheck[];
  /** Called in list order, once the transport runs and before the API listens. */
  start?(api: ApiContext): Promise<void> | void;
  /** The peer was removed from the cluster and its replicas are gone: undo changes to the machine. */
  onRemoved?(): Promise<void>;
  /** Called in reverse order. Replicas keep running. */
  stop?(): Promise<void> | void;
}

/** Something that a stopped peer has left on its machine. Without `remove`, it ends together with another. */
export interface Leftover {
  readonly name: string;
  remove?(): unknown;
}

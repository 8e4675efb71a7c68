import type { DesiredReplica, ReplicaId } from '../core/reconcile/types.ts';
import type { Runtime } from './runtime.ts';

/**
 * Runs before every start of a replica, ahead of the restore of its data, and returns the replica as it is to be started. Changes
 * stay on this machine. It may wait for as long as `signal` allows; throwing fails the start.
 */
export type PreStartHook = (
  replica: DesiredReplica,
  start: { readonly runtime: Runtime; readonly signal: AbortSignal; readonly onProgress: (message: string) => void },
) => Promise<DesiredReplica>;

/** Restores a replica's data before it starts and saves it after it stops. */
export interface DataHooks {
  /** Before a replica starts: its data as it should be. `tell`: how far that is, where it takes long. Throws when a backup that it needs cannot be had. */
  beforeStart(
    replica: DesiredReplica,
    runtime: Runtime,
    signal: AbortSignal,
    tell?: (words: string) => void,
  ): Promise<void>;
  /** Wraps the runtime's start, which may have to wait for a snapshot of volumes that the replica shares. */
  aroundStart?<T>(replica: DesiredReplica, runtime: Runtime, signal: AbortSignal, start: () => Promise<T>): Promise<T>;
  /** Whether all of a replica's volumes stand in the backup that it begins with. False also where nobody here can tell yet. */
  bringsAll(replica: DesiredReplica, signal: AbortSignal): Promise<boolean>;
  /**
   * Before a replica is stopped: a snapshot under way is called off, so that nothing is paused when it resolves. True: its data is
   * kept here, so nobody else needs to set it aside.
   */
  beforeStop(replicaId: ReplicaId): Promise<boolean>;
  /** After a replica has exited with 0 for good: records a backup of all that it wrote, or throws. */
  afterCompletion(replicaId: ReplicaId, replica: DesiredReplica, signal: AbortSignal): Promise<void>;
  /** Whether a replica that is being stopped is to be stopped with its memory. */
  takesMemory(replicaId: ReplicaId): boolean;
  /**
   * After the replica is gone. `inOrder`: it ended by itself or by its signal; what it wrote last is backed up. A slot that is
   * moved is handed over, however its replica ended. Never throws.
   */
  afterStop(replicaId: ReplicaId, inOrder: boolean): Promise<void>;
}

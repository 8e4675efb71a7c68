import type { ObservedReplica } from '../core/reconcile/types.ts';
import type { Runtime } from './runtime.ts';

/**
 * A runtime beside the machine's own, for throw-away replicas. Neither sees the other's replicas or volumes. Every replica has a network
 * of its own, with nobody else in it, and publishes no port. One at a time on each machine and for each kind of runtime.
 */
export interface Sandbox {
  readonly runtime: Runtime;
  /** What to put before a command of this machine so that it runs in the network of a running replica. */
  inNetworkOf(replica: ObservedReplica, signal: AbortSignal): Promise<readonly string[]>;
  /** Ends every replica and removes all that they had, also what an earlier agent left. Rejects when something is left; call again. */
  clear(signal: AbortSignal): Promise<void>;
  close(): Promise<void>;
}

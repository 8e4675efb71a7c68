import { type Replica, mayRun } from './replica.ts';
import type { ReconcileState } from './reconcile-state.ts';

// The supervisor freezes a running replica whose lease has expired and thaws it at the next renewal. Reconciliation only
// tracks that state. See ../lease/README.md for the safety argument.

/** Records whether the replica is frozen. A frozen replica cannot answer health checks, so they are suspended. */
export function setFrozen(ctx: ReconcileState, c: Replica, frozen: boolean): void {
  if (c.frozen === frozen) return;
  c.frozen = frozen;
  if (frozen) ctx.report(c, 'frozen', 'its lease expired: no master renewed it in time');
  else if (ctx.leaseValid(c) && mayRun(c)) ctx.report(c, 'thawed', 'the master renewed its lease');
  c.healthOut = false;
  c.healthFailures = 0;
  // Checks restart, as for an adopted replica, once it runs again.
  c.health = 'none';
  ctx.timers.delete(`h${c.id}`);
  ctx.changed.add(c);
}

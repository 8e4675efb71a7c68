import type { ReconcileState } from './reconcile-state.ts';
import type { Replica } from './replica.ts';

// What a running replica reports about its `postStart` hooks. The driver runs them.

export function onPostStart(replica: Replica): void {
  replica.error ||= 'runs post_start';
  replica.cause = { kind: 'hook' };
}

/** As under Docker, a replica keeps running after a failure. */
export function onPostStartEnded(ctx: ReconcileState, replica: Replica, error: string): void {
  if (error !== '') ctx.report(replica, 'hook-failed', error);
  if (replica.cause?.kind !== 'hook' || replica.phase === 'starting') return;
  replica.error = error;
  replica.cause = error === '' ? undefined : { kind: 'hook-failed' };
  ctx.changed.add(replica);
}

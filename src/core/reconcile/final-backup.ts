import { backoffMs } from '../../model/backoff.ts';
import type { TaskSpec } from '../../model/task-spec.ts';
import type { ReconcileState } from './reconcile-state.ts';
import { asNamed, type Replica } from './replica.ts';
import type { ReconcileEvent } from './types.ts';

// A run that exits with 0 is not reported as finished until its data is in a recorded backup. Until then its slot stays assigned,
// so the loss of the machine is an ordinary failover and the task runs again.

/** A member of a group writes to its owner's volumes. */
export const mayHaveData = (spec: TaskSpec): boolean => spec.backup !== undefined || spec.group !== undefined;

export function beginFinalBackup(state: ReconcileState, c: Replica): void {
  c.phase = 'backing-up';
  c.backupFailures = 0;
  c.error = 'exited with code 0; finishes when its last backup is recorded';
  requestFinalBackup(state, c);
  state.touchSlot(c);
}

export function requestFinalBackup(state: ReconcileState, c: Replica): void {
  if (c.desired !== undefined) state.effects.push({ type: 'back-up', replicaId: c.id, replica: asNamed(c.desired) });
  // Whether it is still wanted is not known yet.
  else retryLater(state, c);
}

function retryLater(state: ReconcileState, c: Replica): void {
  const { backupRetryMs, backupRetryCapMs } = state.config;
  state.timers.set(`p${c.id}`, state.now + backoffMs(backupRetryMs, backupRetryCapMs, c.backupFailures));
}

export function onFinalBackup(
  state: ReconcileState,
  c: Replica,
  { result, error }: Extract<ReconcileEvent, { type: 'backed-up' }>,
): void {
  if (c.phase !== 'backing-up') return;
  state.touchSlot(c);
  if (result === 'recorded') {
    c.phase = 'exited';
    c.exit = { exitCode: 0, error: '', isBackedUp: true };
  } else if (result === 'data-lost') {
    state.report(c, 'restarting', 'its machine restarted before its last backup was recorded');
    c.phase = 'waiting';
    c.exit = undefined;
    c.error = '';
  } else {
    c.error = `exited with code 0, but its last backup failed and is retried: ${error}`;
    state.report(c, 'backup-failed', error);
    retryLater(state, c);
    c.backupFailures++;
  }
}

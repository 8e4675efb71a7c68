import { backoffMs } from '#model/backoff.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isService } from '#model/task-stack.ts';
import type { ReconcileState } from './reconcile-state.ts';
import { asNamed, type Exit, isInterrupted, type Replica } from './replica.ts';
import type { EventOf } from './types.ts';

// Delays reporting the end of a run until its results are saved: its data after exit code 0, or the outputs of a job's
// task. Until then the slot stays assigned, so losing the machine is an ordinary failover and the task runs again.

function needsBackup(spec: TaskSpec | undefined, exit: Exit | undefined): boolean {
  // A member of a group writes to its owner's volumes.
  if (exit === undefined || (spec?.backup === undefined && spec?.group === undefined)) return false;
  // The retry of a failed job may run on another machine, and continues from this backup.
  return exit.exitCode === 0 || (spec.job !== undefined && exit.exitCode !== null && !isInterrupted(exit));
}

export const hasUnsavedResults = (spec: TaskSpec, exit: Exit): boolean =>
  !exit.isBackedUp && (needsBackup(spec, exit) || (spec.job !== undefined && !isInterrupted(exit)));

const exited = (replica: Replica): string => `exited with code ${replica.exit?.exitCode ?? 'unknown'}`;

export function beginFinalBackup(state: ReconcileState, replica: Replica): void {
  replica.phase = 'backing-up';
  replica.backupFailures = 0;
  replica.error = needsBackup(replica.spec, replica.exit)
    ? `${exited(replica)}; ends when its last backup is recorded`
    : `${exited(replica)}; ends when its results are saved`;
  requestFinalBackup(state, replica);
  state.touchSlot(replica);
}

export function requestFinalBackup(state: ReconcileState, replica: Replica): void {
  if (replica.desired !== undefined)
    state.effects.push({
      type: 'back-up',
      replicaId: replica.id,
      replica: asNamed(replica.desired),
      hasSucceeded: replica.exit?.exitCode === 0,
      needsBackup: needsBackup(replica.spec, replica.exit),
    });
  // It is not yet known whether the replica is still desired.
  else retryLater(state, replica);
}

function retryLater(state: ReconcileState, replica: Replica): void {
  const { backupRetryMs, backupRetryCapMs } = state.config;
  state.timers.set(`p${replica.id}`, state.now + backoffMs(backupRetryMs, backupRetryCapMs, replica.backupFailures));
}

export function onFinalBackup(state: ReconcileState, replica: Replica, { result, error }: EventOf<'backed-up'>): void {
  if (replica.phase !== 'backing-up' || replica.exit === undefined) return;
  state.touchSlot(replica);
  if (result === 'recorded') {
    replica.phase = 'exited';
    replica.exit = { ...replica.exit, isBackedUp: true, ...(error !== '' && { rejection: error }) };
  } else if (result === 'failed') {
    const what = needsBackup(replica.spec, replica.exit) ? 'its last backup' : 'saving its results';
    replica.error = `${exited(replica)}, but ${what} failed and is retried: ${error}`;
    state.report(replica, 'backup-failed', error);
    retryLater(state, replica);
    replica.backupFailures++;
  } else if (replica.spec !== undefined && isService(replica.spec) && replica.spec.restart.policy === 'no') {
    // It must not run twice, and its last writes may be missing.
    const rejection = 'exited with code 0, but its machine restarted before its last backup was recorded';
    replica.phase = 'exited';
    replica.exit = { ...replica.exit, isBackedUp: true, rejection };
  } else if (needsBackup(replica.spec, replica.exit)) {
    state.report(replica, 'restarting', 'its machine restarted before its last backup was recorded');
    replica.phase = 'waiting';
    replica.exit = undefined;
    replica.error = '';
  } else {
    // The job decides whether a lost attempt is repeated.
    replica.phase = 'exited';
    replica.exit = { exitCode: null, error: 'its machine restarted before its results were saved', interrupted: true };
  }
}

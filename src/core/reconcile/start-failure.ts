import { backoffMs } from '../../model/backoff.ts';
import { whyBoundToMachine } from '../scheduling/machine-bound.ts';
import type { Replica } from './replica.ts';
import { stopDone, waitFor } from './decide.ts';
import type { ReconcileState } from './reconcile-state.ts';
import type { ReconcileEvent } from './types.ts';

/** Failed starts in a row before a machine gives up. A port that was just released is free again well within these. */
const ATTEMPTS_PER_MACHINE = 3;

/** Retries a failed start here, or marks the replica as blocked so that the master tries another machine. */
export function onStartFailed(
  ctx: ReconcileState,
  c: Replica,
  event: Extract<ReconcileEvent, { type: 'start-failed' }>,
): void {
  if (c.phase === 'stopping') {
    if (c.stopsOut === 0) stopDone(ctx, c);
    return;
  }
  if (c.phase !== 'starting') return;
  c.error = event.error;
  c.cause = event.cause;
  c.exit = undefined;
  c.startTries++;
  ctx.report(c, 'start-failed', event.error);
  const mayMove =
    event.machineFault === true && c.spec !== undefined && whyBoundToMachine({ spec: c.spec }) === undefined;
  if (!event.retryable || (mayMove && c.startTries >= ATTEMPTS_PER_MACHINE)) {
    // The missing start time distinguishes it from a run that failed.
    c.startedAt = null;
    waitFor(ctx, c, 'blocked', ctx.config.blockedRetryMs);
  } else {
    waitFor(ctx, c, 'backoff', backoffMs(ctx.config.startRetryMs, ctx.config.startRetryCapMs, c.startTries - 1));
  }
  ctx.touchSlot(c);
}

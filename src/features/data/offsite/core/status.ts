import { attemptOf, type Target } from '../model.ts';
import type { RunProgress, TargetStatus } from '../schemas.ts';
import { backupDueAt, CLOCK_SKEW_MS, staleAfterMs } from './schedule.ts';

/** The time after which a target is stale. One that has no snapshot yet counts from when it was added. */
export const staleAt = (target: Target): number => (target.snapshot?.dataAt ?? target.addedAt) + staleAfterMs(target);

export function isStale(target: Target, wall: number): boolean {
  // The age of a snapshot from the future is unknown.
  const isAhead = (target.snapshot?.dataAt ?? 0) > wall + Math.max(CLOCK_SKEW_MS, staleAfterMs(target));
  return isAhead || wall > staleAt(target);
}

function stateOf(target: Target, wall: number): TargetStatus['state'] {
  const { check, snapshot, backup, verify } = target;
  if (check?.problems.length) return 'damaged';
  if (isStale(target, wall)) return 'stale';
  if (backup.failures + verify.failures > 0) return 'failing';
  if (snapshot === undefined) return 'new';
  return snapshot.problems.length > 0 ? 'incomplete' : 'ok';
}

/** From the records and the clock alone. `progress` is what the machine of the current run has answered, if it was asked. */
export function statusOf(target: Target, wall: number, progress?: RunProgress): TargetStatus {
  const { snapshot, check, backup, verify, results } = target;
  const failed = backup.error ? backup : verify;
  const attempt = attemptOf(target);
  const nextRunAt = backupDueAt(target, wall);
  return {
    state: stateOf(target, wall),
    ageMs: snapshot === undefined ? null : Math.max(0, wall - snapshot.dataAt),
    isStale: isStale(target, wall),
    staleAfterMs: staleAfterMs(target),
    nextRunAt: nextRunAt === Number.MAX_SAFE_INTEGER ? null : Math.max(wall, nextRunAt),
    failures: backup.failures + verify.failures,
    ...(failed.error && { lastError: { ...failed.error, at: failed.lastAt ?? wall } }),
    ...(snapshot && { snapshot }),
    ...(check && { check }),
    runs: target.runs.map(({ id, kind }, i) => ({
      id,
      kind,
      ...(i === 0 && attempt && { node: attempt.node, startedAt: attempt.startedAt, ...(progress && { progress }) }),
    })),
    results,
  };
}

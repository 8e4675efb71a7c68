import { backoffMs } from '#model/backoff.ts';
import { stopsWhenUnhealthy, UNCHECKED_SERVES_AFTER_MS } from '#model/first-check.ts';
import { assertNever, monoMs } from '#model/ids.ts';
import { foldersOf } from '#model/task-mounts.ts';
import { isService } from '#model/task-stack.ts';
import {
  afterExit,
  asNamed,
  type Replica,
  type Exit,
  healthCheckOf,
  isInterrupted,
  mayBeKill,
  mayRun,
} from './replica.ts';
import { beginFinalBackup, hasUnsavedResults } from './final-backup.ts';
import { waitsForRoom } from './eviction.ts';
import { setFrozen } from './freezing.ts';
import type { ReconcileState } from './reconcile-state.ts';
import { isExcusedByLoad, isFailureExcused, nextCheckMs, withHealthCheck } from './health.ts';
import { detachedJoiners, waitsForNamespaces, withJoined } from './namespaces.ts';
import { orderStops, waitsForGroup, whyOrphaned } from './groups.ts';
import type { DesiredReplica, EventOf } from './types.ts';

// The per-replica decisions of reconciliation: compares the desired with the observed state, and emits starts, stops
// and health checks. Deciding twice has no further effect. An exclusive replica runs only with a valid lease.

/** How to stop a replica of which only the labels are known. */
const UNKNOWN_STOP = { signal: 'SIGTERM', graceMs: 10_000 };

/** Decides on every replica marked as dirty, then starts those that may start. */
export function settle(ctx: ReconcileState): void {
  for (const replica of ctx.dirty) {
    ctx.dirty.delete(replica);
    decide(ctx, replica);
    if (replica.phase === 'waiting' && replica.desired !== undefined && ctx.replicas.get(replica.id) === replica)
      ctx.waiting.add(replica);
    else ctx.waiting.delete(replica);
  }
  // The user of a folder may own a group, whose members then stop too.
  for (const replica of [...ctx.members].sort((a, b) => Number(!!a.spec?.group) - Number(!!b.spec?.group))) {
    const reason = whyOrphaned(ctx, replica);
    if (reason !== undefined) stopWithHost(ctx, replica, reason);
  }
  for (const replica of detachedJoiners(ctx))
    stopWithHost(ctx, replica, 'the container whose namespaces it shares stops');
  orderStops(ctx);
  startWaiting(ctx);
}

function stopWithHost(ctx: ReconcileState, replica: Replica, reason: string): void {
  if (replica.phase === 'running') replica.precedence = 'immediate';
  stop(ctx, replica, ctx.leaseValid(replica), reason);
}

function decide(ctx: ReconcileState, replica: Replica): void {
  const unwanted = replica.desired === undefined && (ctx.current || replica.lost || ctx.superseded(replica));
  const lacksLease = replica.exclusive === true && !ctx.leaseValid(replica);
  const alive = replica.phase === 'running' || replica.phase === 'lost';
  setFrozen(ctx, replica, lacksLease && alive && !unwanted && ctx.supervised.has(replica.keyText));
  if (replica.frozen) return;
  switch (replica.phase) {
    case 'starting':
    case 'running':
    case 'lost':
      if (!lacksLease && replica.phase === 'starting') ctx.timers.delete(`p${replica.id}`);
      if (lacksLease && !unwanted && replica.phase === 'starting') {
        if (!outlastsLease(ctx, replica)) abandonStart(ctx, replica);
      } else if (lacksLease) stop(ctx, replica, false, 'no valid lease');
      else if (unwanted) {
        // A replica that a restarted agent found is stopped gracefully only if the supervisor kept its lease.
        stop(ctx, replica, replica.exclusive !== undefined || ctx.leaseValid(replica), whyUnwanted(replica));
      } else if (replica.phase === 'running') watchHealth(ctx, replica);
      return;
    case 'stopping':
      if (lacksLease && replica.graceful) sendStop(ctx, replica, false, 'no valid lease');
      else if (replica.graceful && replica.graceMs > 0 && ctx.graces?.get(replica.id) === 0)
        sendStop(ctx, replica, false, 'ordered');
      return;
    case 'exited':
      if (replica.exit?.interrupted && outlivesInterruption(replica)) {
        replica.restartReason = replica.exit.error;
        startAgain(ctx, replica);
      } else if (replica.desired !== undefined && lacksLease && mayBeKill(replica.exit) && !replica.exit?.isBackedUp) {
        // The supervisor or the guard killed it. With any other exit code it has ended by itself.
        ctx.report(replica, 'killed', 'its lease ran out');
        startAgain(ctx, replica);
      } else if (wasEndedFromOutside(replica)) {
        replica.restartReason = 'it was killed, and did not exit by itself';
        startAgain(ctx, replica);
      } else if (replica.desired !== undefined) onExit(ctx, replica, replica.exit ?? { exitCode: null, error: '' });
      else if (unwanted) clear(ctx, replica);
      return;
    case 'backing-up':
      // An orderly stop takes the last backup.
      if (unwanted) stop(ctx, replica, true, 'no longer assigned here');
      return;
    case 'ended':
      if (replica.desired === undefined && replica.exclusive === true && ctx.current) ctx.release(replica);
      if (unwanted && (!replica.endCommitted || replica.spec?.autoRemove || ctx.superseded(replica)))
        clear(ctx, replica);
      return;
    case 'waiting':
    case 'backoff':
    case 'blocked':
      if (replica.desired === undefined && (unwanted || !replica.present)) clear(ctx, replica);
      else if (replica.desired !== undefined && ctx.released.has(replica.keyText)) repeatRelease(ctx, replica);
      return;
    default:
      assertNever(replica.phase, 'phase');
  }
}

function whyUnwanted({ lost, exclusive }: Replica): string {
  if (lost) return 'another replica of its slot is the one to run';
  return exclusive === undefined ? 'unknown to the record' : 'no longer assigned here';
}

/** With the policy `no` an interrupted run fails instead, unless it is a service or other tasks wait for its completion. */
const outlivesInterruption = ({ desired }: Replica): boolean =>
  desired !== undefined &&
  (desired.spec.restart.policy !== 'no' || isService(desired.spec) || desired.isAwaited === true);

/** A service without a restart policy stays down only after an exit of its own. Other policies restart a killed run anyway. */
function wasEndedFromOutside({ desired, exit, isKilled }: Replica): boolean {
  if (desired === undefined || !isService(desired.spec) || desired.spec.restart.policy !== 'no') return false;
  return exit !== undefined && !exit.isBackedUp && (isKilled || isInterrupted(exit));
}

/** Requeues a run that was ended from outside. The restart policy does not apply, and no attempt is counted. */
function startAgain(ctx: ReconcileState, replica: Replica): void {
  replica.phase = 'waiting';
  replica.startedMono = undefined;
  replica.health = 'none';
  replica.error = '';
  ctx.touchSlot(replica);
}

/** Repeats `released` while the records still assign a released generation here, in case the master missed it. */
function repeatRelease(ctx: ReconcileState, replica: Replica): void {
  const name = `r${replica.keyText}`;
  if (ctx.timers.get(name) !== undefined) return;
  ctx.timers.set(name, ctx.now + ctx.config.releaseRepeatMs);
  ctx.effects.push({ type: 'released', key: replica.key });
}

/** Removes what is left of a replica that does not run. */
function clear(ctx: ReconcileState, replica: Replica): void {
  // Until the runtime's first listing, it is unknown what exists there.
  if (!ctx.listed.has(replica.runtime)) return;
  // A task that waited here for its leader or its folder task may have data, which is handed over as part of a stop.
  const { spec } = replica;
  const mayHandOver = spec?.backup !== undefined && (spec.runsWith !== undefined || foldersOf(spec).length > 0);
  // An older replica of the slot that is still stopping may write yet, and hands the data over itself.
  if (replica.present || replica.startOut || (mayHandOver && !ctx.slotBusy(replica)))
    stop(ctx, replica, false, 'left over');
  else gone(ctx, replica);
}

function gone(ctx: ReconcileState, replica: Replica): void {
  ctx.remove(replica);
  if (replica.exclusive === false) return;
  for (const s of ctx.bySlot.get(replica.slotText) ?? []) if (s.keyText === replica.keyText) return;
  ctx.release(replica);
}

export function stop(ctx: ReconcileState, replica: Replica, graceful: boolean, reason: string): void {
  if (!graceful && mayRun(replica) && replica.phase !== 'starting') ctx.report(replica, 'killed', reason);
  const wasRunning = replica.phase === 'running';
  replica.phase = 'stopping';
  replica.stopTries = 0;
  ctx.timers.delete(`h${replica.id}`);
  sendStop(ctx, replica, graceful, reason, wasRunning);
}

export function sendStop(
  ctx: ReconcileState,
  replica: Replica,
  graceful: boolean,
  reason: string,
  wasRunning = false,
): void {
  if (!graceful && replica.graceful && replica.stopsOut > 0)
    ctx.report(replica, 'killed', `while it was stopping: ${reason}`);
  replica.stopsOut++;
  replica.stopSeen = false;
  replica.graceful = graceful;
  ctx.timers.delete(`p${replica.id}`);
  ctx.changed.add(replica);
  const stopSignal = replica.spec?.stopSignal ?? UNKNOWN_STOP.signal;
  const graceMs = ctx.graces?.get(replica.id) ?? replica.spec?.stopGraceMs ?? UNKNOWN_STOP.graceMs;
  replica.graceMs = graceMs;
  const { spec } = replica;
  // Not without a lease, nor beside the replica that has taken its place.
  const mayRunHooks = wasRunning && graceful && graceMs > 0 && !replica.lost;
  ctx.effects.push({
    type: 'stop',
    replicaId: replica.id,
    runtime: replica.runtime,
    graceful,
    stopSignal,
    graceMs,
    reason,
    keep: replica.lost,
    ...(mayRunHooks && spec?.preStop !== undefined && { spec }),
  });
}

/** No process of the replica is left, and no start is in progress. */
export function stopDone(ctx: ReconcileState, replica: Replica): void {
  const exit = replica.exitOnceStopped;
  replica.exitOnceStopped = undefined;
  replica.stopsOut = 0;
  replica.stopSeen = false;
  ctx.timers.delete(`p${replica.id}`);
  replica.present = false;
  replica.handle = '';
  replica.address = undefined;
  replica.ports = [];
  replica.health = 'none';
  replica.error = '';
  replica.startedMono = undefined;
  if (replica.desired === undefined && exit === undefined) {
    replica.phase = 'waiting';
    gone(ctx, replica);
    return;
  }
  replica.phase = exit === undefined ? 'waiting' : 'exited';
  if (exit !== undefined) replica.exit = exit;
  ctx.touchSlot(replica);
}

/** Applies the restart policy to a run that has exited: back off and restart, save its results, or end. */
function onExit(ctx: ReconcileState, replica: Replica, exit: Exit): void {
  const spec = replica.desired?.spec ?? replica.spec;
  if (spec === undefined) return;
  const ranMs = ctx.now - (replica.startedMono ?? ctx.now);
  if (healthCheckOf(replica) === undefined && (exit.unobserved || ranMs >= UNCHECKED_SERVES_AFTER_MS))
    replica.hasServed = true;
  replica.exit = exit;
  replica.cause = exit.cause;
  replica.health = 'none';
  ctx.timers.delete(`h${replica.id}`);
  ctx.changed.add(replica);
  const next = afterExit(spec, replica.restarts, exit);
  if (!next.restart && hasUnsavedResults(spec, exit)) {
    beginFinalBackup(ctx, replica);
    return;
  }
  if (!next.restart) {
    replica.phase = 'ended';
    replica.outcome = next.outcome;
    replica.error = next.error;
    replica.startedAt ??= ctx.wall;
    reportEnd(ctx, replica);
    ctx.touchSlot(replica);
    return;
  }
  if (replica.startedMono !== undefined && ctx.now - replica.startedMono >= ctx.config.steadyAfterMs)
    replica.streak = 0;
  const pause = backoffMs(spec.restart.backoffMs, spec.restart.backoffCapMs, replica.streak);
  replica.streak++;
  replica.restarts++;
  replica.restartedAfter = exit.exitCode;
  ctx.report(replica, 'restarting', exit.error || `exited with code ${exit.exitCode ?? 'unknown'}`);
  replica.error = exit.error || (exit.exitCode === 0 ? '' : `exited with code ${exit.exitCode ?? 'unknown'}; restarts`);
  waitFor(ctx, replica, 'backoff', pause);
  ctx.touchSlot(replica);
}

export function waitFor(ctx: ReconcileState, replica: Replica, phase: 'backoff' | 'blocked', pauseMs: number): void {
  replica.phase = phase;
  replica.startedMono = undefined;
  // Up to 10 % of jitter, so that replicas that failed together do not restart together.
  ctx.timers.set(`p${replica.id}`, Math.ceil(ctx.now + pauseMs * (1 + ctx.rng.next() / 10)));
  ctx.changed.add(replica);
}

export function reportEnd(ctx: ReconcileState, replica: Replica): void {
  if (replica.phase !== 'ended' || replica.endCommitted) return;
  const exitCode = replica.exit?.exitCode ?? null;
  const interrupted = replica.exit !== undefined && isInterrupted(replica.exit);
  const report =
    replica.spec?.job === undefined ? {} : { run: { startedAt: replica.startedAt ?? ctx.wall, interrupted } };
  ctx.effects.push({
    type: 'end',
    ...report,
    replicaId: replica.id,
    key: replica.key,
    outcome: replica.outcome,
    exitCode,
    error: replica.error,
  });
  const pauseMs = backoffMs(ctx.config.endRetryMs, ctx.config.endRetryCapMs, replica.endTries);
  ctx.timers.set(`e${replica.id}`, ctx.now + pauseMs);
  replica.endTries++;
}

/** Why a wanted replica does not start yet; '' when it may. */
export function waitsFor(ctx: ReconcileState, replica: Replica): string {
  const runtime = ctx.runtimes.get(replica.runtime);
  if (runtime === undefined) return `waits for the first listing of the ${replica.runtime} runtime`;
  if (runtime.state === 'down') return `the ${replica.runtime} runtime does not answer: ${runtime.reason}`;
  if (ctx.released.has(replica.keyText))
    return 'this machine released its lease; waits for the master to assign it again';
  if (ctx.slotBusy(replica)) return 'waits until an older replica of this slot has stopped';
  if (replica.exclusive === true && !ctx.leaseValid(replica)) return 'waits for its lease from the master';
  // Records from a rolled-back disk lack the newest backups, so outdated local data would seem to be the newest.
  if (replica.exclusive === true && replica.spec?.backup !== undefined && !ctx.wasCurrent)
    return "waits until this machine has the cluster's current records";
  return waitsForRoom(ctx, replica) || waitsForGroup(ctx, replica) || waitsForNamespaces(ctx, replica);
}

function startWaiting(ctx: ReconcileState): void {
  let limit = ctx.config.startsAtOnce;
  // A start that waits for a dependency must not keep that dependency from starting.
  if (ctx.waiting.size > 0 && ctx.startsOut + ctx.waiting.size > limit)
    for (const replica of ctx.replicas.values()) if (replica.startOut && replica.desired?.spec.dependsOn) limit++;
  const ready = ctx.startsOut >= limit ? ctx.queue.waiting() : [...ctx.waiting];
  ctx.queue.admit(
    ready.filter((replica) => ctx.waiting.has(replica) && waitsFor(ctx, replica) === ''),
    (replica) => {
      if (ctx.startsOut >= limit || replica.desired === undefined || ctx.slotBusy(replica)) return false;
      if (replica.desired.spec.dependsOn) limit++;
      start(ctx, replica, replica.desired);
      return true;
    },
  );
}

function start(ctx: ReconcileState, replica: Replica, desired: DesiredReplica): void {
  if (replica.restartReason !== undefined) ctx.report(replica, 'restarting', replica.restartReason);
  replica.restartReason = undefined;
  replica.phase = 'starting';
  replica.startOut = true;
  replica.isKilled = false;
  // What an earlier start has left in the runtime may yet come to life.
  replica.isLaunching = replica.present;
  replica.exit = undefined;
  ctx.waiting.delete(replica);
  replica.present = true;
  ctx.startsOut++;
  ctx.changed.add(replica);
  ctx.effects.push({ type: 'start', replicaId: replica.id, replica: withJoined(ctx, replica, asNamed(desired)) });
}

/** Whether a start goes on without a lease, for a limited time. The driver creates no process until there is one again. */
function outlastsLease(ctx: ReconcileState, replica: Replica): boolean {
  if (replica.phase !== 'starting' || replica.isLaunching) return false;
  if (ctx.timers.get(`p${replica.id}`) === undefined)
    ctx.timers.set(`p${replica.id}`, ctx.now + ctx.config.startWithoutLeaseMs);
  return true;
}

export function abandonStart(ctx: ReconcileState, replica: Replica): void {
  ctx.report(replica, 'start-failed', 'its lease expired during the start: no master renewed it in time');
  stop(ctx, replica, false, 'no valid lease');
}

export function started(ctx: ReconcileState, replica: Replica): void {
  replica.phase = 'running';
  replica.present = true;
  replica.exit = undefined;
  replica.startTries = 0;
  replica.precedence = undefined;
  replica.error = '';
  replica.cause = undefined;
  replica.startedMono = ctx.now;
  replica.healthFailures = 0;
  replica.healthInterruptions = 0;
  replica.healthLateSince = undefined;
  replica.hasPassed = false;
  replica.healthOut = false;
  replica.health = 'none';
  ctx.timers.delete(`p${replica.id}`);
  ctx.touch(replica);
}

function watchHealth(ctx: ReconcileState, replica: Replica): void {
  const health = healthCheckOf(replica);
  if (health === undefined || replica.health !== 'none') return;
  replica.health = 'starting';
  ctx.timers.set(`h${replica.id}`, ctx.now + nextCheckMs(ctx, health, replica));
}

type CheckResult = Pick<EventOf<'health'>, 'ok' | 'output' | 'isLate'>;

/** Handles the result of a health check. A check that timed out has `ok: false`. */
export function checked(ctx: ReconcileState, replica: Replica, { ok, output, isLate }: CheckResult): void {
  const health = healthCheckOf(replica);
  replica.healthOut = false;
  if (health === undefined || replica.phase !== 'running') return;
  ctx.timers.set(`h${replica.id}`, ctx.now + (ok ? health.intervalMs : nextCheckMs(ctx, health, replica)));
  const [before, lateSince] = [replica.health, replica.healthLateSince];
  if (ok) {
    replica.healthFailures = 0;
    replica.healthLateSince = undefined;
    replica.health = 'healthy';
    replica.hasPassed = true;
    replica.hasServed = true;
    if (before === 'unhealthy') {
      replica.error = '';
      replica.cause = undefined;
    }
  } else if (before !== 'unhealthy') {
    if (!isFailureExcused(health, replica, ctx.now) && !isExcusedByLoad(ctx, replica, isLate === true)) {
      replica.healthFailures++;
      ctx.report(replica, 'check-failed', output.trim() || 'the check gave no output');
    }
    if (replica.healthFailures >= health.retries) {
      const error = `unhealthy: ${replica.healthFailures} checks in a row failed${output ? ` (${output.slice(0, 200)})` : ''}`;
      replica.health = 'unhealthy';
      // Whether an adopted replica passed before the agent's restart is not known.
      if (replica.spec === undefined || stopsWhenUnhealthy(replica.spec, replica.hasPassed)) {
        replica.exitOnceStopped = { exitCode: null, error, cause: { kind: 'unhealthy' } };
        stop(ctx, replica, true, error);
      } else if (replica.hasPassed) {
        replica.error = error;
        replica.cause = { kind: 'unhealthy' };
      } else replica.error = `${error}; left running, because no check has passed yet`;
    }
  }
  if (before !== replica.health || lateSince !== replica.healthLateSince) ctx.changed.add(replica);
}

/** Starts a health check that is due, or fails the one in flight, which is then overdue. */
export function healthTimer(ctx: ReconcileState, replica: Replica): void {
  const health = healthCheckOf(replica);
  if (health === undefined || replica.phase !== 'running' || replica.desired === undefined) return;
  if (replica.healthOut) {
    // The driver answers at the check's timeout, so it is the agent that is late.
    const isLate = ctx.queue.isPaced && { isLate: true as const };
    checked(ctx, replica, { ok: false, output: `no answer in ${health.timeoutMs} ms`, ...isLate });
    return;
  }
  replica.healthOut = true;
  ctx.timers.set(`h${replica.id}`, ctx.now + health.timeoutMs + 1000);
  ctx.effects.push({ type: 'check-health', replicaId: replica.id, replica: withHealthCheck(replica.desired, health) });
}

/** Marks a replica as running because a listing or a late answer shows that it is. */
export function adopt(ctx: ReconcileState, replica: Replica): void {
  if (mayRun(replica) && replica.phase !== 'lost') return;
  const { phase, startedMono, hasPassed } = replica;
  started(ctx, replica);
  if (phase === 'lost' && startedMono !== undefined) Object.assign(replica, { startedMono, hasPassed });
}

/** Records that the replica was observed to have exited. */
export function ended(ctx: ReconcileState, replica: Replica, exit: Exit): void {
  replica.exit = exit;
  replica.phase = 'exited';
  ctx.timers.delete(`h${replica.id}`);
  ctx.touchSlot(replica);
}

export function clearKept(ctx: ReconcileState, replica: Replica): void {
  ctx.kept.delete(replica);
  if (replica.phase === 'ended') clear(ctx, replica);
}

export const stopRetryAt = (ctx: ReconcileState, replica: Replica) =>
  monoMs(ctx.now + backoffMs(ctx.config.stopRetryMs, ctx.config.stopRetryCapMs, replica.stopTries));

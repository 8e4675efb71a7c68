import { hostsOf } from '#model/task-mounts.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { sameGeneration } from '#model/generation.ts';
import { assertNever, type MonoMs, monoMs, type WallMs } from '#model/ids.ts';
import { leaseText, slotText } from '../lease/keys.ts';
import type { LeaseDeadline, LeaseKey } from '../lease/types.ts';
import { claims, leaseKeys } from './claims.ts';
import { DEFAULT_RECONCILE_CONFIG, type ReconcileConfig } from './config.ts';
import { asNamed, type Replica, factOf, listedExit, mayRun, QUEUED } from './replica.ts';
import { formatReplicaId } from './replica-id.ts';
import {
  abandonStart,
  adopt,
  checked,
  clearKept,
  ended,
  healthTimer,
  reportEnd,
  sendStop,
  settle,
  started,
  stop,
  stopDone,
  stopRetryAt,
  waitsFor,
} from './decide.ts';
import { onFinalBackup, requestFinalBackup } from './final-backup.ts';
import { onPostStart, onPostStartEnded } from './hooks.ts';
import { ReconcileState, type RuntimeKind } from './reconcile-state.ts';
import { onStartFailed } from './start-failure.ts';
import type {
  ReplicaId,
  DesiredReplica,
  ObservedReplica,
  PresentReplica,
  ReconcileEffect,
  EventOf,
  ReconcileEvent,
} from './types.ts';
import { isSuccessor, retryAfterPause } from './health.ts';

// Brings the replicas on this machine in line with those assigned to it. Level-triggered, like Kubernetes' kubelet and
// swarmkit's agent: events update a state machine per replica (replica.ts), and decide.ts acts on the result. Beyond
// those models, exclusive replicas need a lease, and a slot never runs twice on one machine. See README.md.

export interface Reconcile {
  /** Handles one event and returns its effects in order. `now` must count suspended time; `wall` is for reports. */
  step(event: ReconcileEvent, now: MonoMs, wall: WallMs): ReconcileEffect[];
  /** When a `tick` is due. */
  nextWake(): MonoMs | undefined;
  /** The replica states that this machine reports: one per (task, slot, generation). */
  facts(): ReplicaFact[];
  /** A fingerprint that changes whenever `leaseKeys` does. Cheap enough to call after every step. */
  claims(): string;
  /** The leases to renew: those of exclusive replicas that are desired or may still run, and are not released. */
  leaseKeys(): LeaseKey[];
  replicaIds(key: LeaseKey): ReplicaId[];
  present(): PresentReplica[];
  /** When replicas last waited for their turn to start while the machine was busy. */
  crowdedAt(): number;
}

export function createReconcile(config: Partial<ReconcileConfig>, seed: string): Reconcile {
  const ctx = new ReconcileState({ ...DEFAULT_RECONCILE_CONFIG, ...config }, seed);
  let desiredOnce = false;

  const step = (event: ReconcileEvent, now: MonoMs, wall: WallMs): ReconcileEffect[] => {
    ctx.now = now;
    ctx.wall = wall;
    // Timers that were due before this event fire first, however late the driver's tick is.
    for (const name of ctx.timers.due(now)) onTimer(ctx, name);
    if (event.type === 'desired') {
      onDesired(ctx, event, !desiredOnce);
      desiredOnce = true;
    } else onEvent(ctx, event);
    // Most events are renewals, several a second for each replica, and those change no decision.
    if (event.type !== 'lease' || ctx.dirty.size > 0) settle(ctx);
    announceFacts(ctx);
    const { effects } = ctx;
    ctx.effects = [];
    return effects;
  };

  return {
    step,
    nextWake: () => {
      const at = ctx.timers.next();
      return at === undefined ? undefined : monoMs(at);
    },
    facts: () => facts(ctx),
    claims: () => claims(ctx),
    crowdedAt: () => ctx.queue.crowdedAt,
    leaseKeys: () => leaseKeys(ctx),
    replicaIds: (key) =>
      [...(ctx.bySlot.get(slotText(key)) ?? [])].filter((c) => c.keyText === leaseText(key)).map((c) => c.id),
    present: () =>
      [...ctx.replicas.values()]
        .filter((c) => c.present)
        .map((c) => ({ replicaId: c.id, ...c.key, wanted: c.desired !== undefined, lost: c.lost })),
  };
}

/** Emits `facts` after a change. Process jobs change often and do not depend on facts, so theirs are batched. */
function announceFacts(ctx: ReconcileState): void {
  if (ctx.changed.size === 0) return;
  if ([...ctx.changed].some((c) => !isProcessJob(c) || c.exclusive)) ctx.effects.push({ type: 'facts' });
  else if (ctx.timers.get('f') === undefined) ctx.timers.set('f', ctx.now + ctx.config.jobFactsMs);
  ctx.changed.clear();
}

const isProcessJob = (replica: Replica): boolean => replica.spec?.job !== undefined && replica.runtime === 'process';

function onEvent(ctx: ReconcileState, event: Exclude<ReconcileEvent, { type: 'desired' }>): void {
  switch (event.type) {
    case 'tick':
      return;
    case 'listing':
      onListing(ctx, event.runtime, event.replicas);
      return;
    case 'runtime-down':
      onRuntimeDown(ctx, event.runtime, event.reason);
      return;
    case 'started':
      onStarted(ctx, event);
      return;
    case 'lease':
      onLease(ctx, event);
      return;
    case 'load':
      for (const replica of ctx.queue.onLoad(event))
        if (isSuccessor(replica) && replica.health === 'starting' && !replica.healthOut) healthTimer(ctx, replica);
      return;
    case 'launching':
    case 'hook-ended':
    case 'incident':
    case 'restart':
    case 'killing':
    case 'start-progress':
    case 'start-failed':
    case 'exited':
    case 'stopped':
    case 'stop-failed':
    case 'health':
    case 'backed-up':
    case 'end-committed': {
      const replica = ctx.replicas.get(event.replicaId);
      if (replica !== undefined) onReplicaEvent(ctx, replica, event);
      return;
    }
    default:
      assertNever(event, 'event');
  }
}

type ReplicaEvent = Extract<ReconcileEvent, { replicaId: ReplicaId }>;

function onReplicaEvent(ctx: ReconcileState, replica: Replica, event: ReplicaEvent): void {
  switch (event.type) {
    case 'incident':
      ctx.report(replica, event.kind, event.reason);
      return;
    case 'restart':
      if (replica.phase !== 'running' || replica.frozen || replica.desired === undefined) return;
      replica.restartReason = event.reason;
      stop(ctx, replica, true, event.reason);
      return;
    case 'killing':
      replica.isKilled = true;
      return;
    case 'launching':
      replica.isLaunching = true;
      ctx.dirty.add(replica);
      return;
    case 'hook-ended':
      onPostStartEnded(ctx, replica, event.error);
      return;
    case 'start-progress':
      if (replica.phase !== 'starting' || replica.error === event.words) return;
      replica.error = event.words;
      replica.cause = event.cause;
      ctx.changed.add(replica);
      return;
    case 'start-failed':
      startAnswered(ctx, replica);
      onStartFailed(ctx, replica, event);
      return;
    case 'exited': {
      const exit = { exitCode: event.exitCode, error: event.error };
      // A replica may exit before its start is answered. `onStarted` then handles the exit.
      if (replica.phase === 'starting') replica.exit = exit;
      else if (replica.phase === 'running' || replica.phase === 'lost') ended(ctx, replica, exit);
      return;
    }
    case 'stopped':
    case 'stop-failed':
      onStopAnswered(ctx, replica, event.type === 'stopped' ? '' : event.error);
      return;
    case 'health':
      if (replica.healthOut && !retryAfterPause(ctx, replica, event)) checked(ctx, replica, event);
      return;
    case 'backed-up':
      onFinalBackup(ctx, replica, event);
      return;
    case 'end-committed':
      if (replica.phase !== 'ended' || replica.endCommitted) return;
      replica.endCommitted = true;
      ctx.timers.delete(`e${replica.id}`);
      ctx.timers.set(`k${replica.id}`, ctx.now + ctx.config.keepEndedMs);
      ctx.kept.add(replica);
      ctx.touch(replica);
      for (const old of ctx.kept) {
        if (ctx.kept.size <= ctx.config.keepEnded) break;
        clearKept(ctx, old);
      }
      return;
    default:
      assertNever(event, 'event');
  }
}

/** An empty `error` means success. The replica counts as stopped once every stop and the start are answered. */
function onStopAnswered(ctx: ReconcileState, replica: Replica, error: string): void {
  replica.stopsOut = Math.max(0, replica.stopsOut - 1);
  if (replica.phase !== 'stopping') return;
  if (error === '') replica.stopSeen = true;
  else {
    replica.error = `cannot be stopped: ${error}`;
    replica.stopTries++;
    ctx.changed.add(replica);
  }
  if (replica.stopsOut > 0) {
    // The driver may answer two stops with one event, so the wait for the second answer is limited.
    if (replica.stopSeen) ctx.timers.set(`p${replica.id}`, ctx.now + ctx.config.stopAnswerMs);
  } else stopsAnswered(ctx, replica);
}

function stopsAnswered(ctx: ReconcileState, replica: Replica): void {
  if (!replica.stopSeen) ctx.timers.set(`p${replica.id}`, stopRetryAt(ctx, replica));
  else if (!replica.startOut) stopDone(ctx, replica);
}

function onDesired(ctx: ReconcileState, event: EventOf<'desired'>, first: boolean): void {
  const { replicas, current } = event;
  const wanted = new Set<ReplicaId>();
  for (const desired of replicas) {
    const id = formatReplicaId(asNamed(desired));
    wanted.add(id);
    const replica = ctx.replicas.get(id) ?? ctx.add(asNamed(desired), desired.spec.runtime);
    if (replica.desired === undefined) ctx.touchSlot(replica);
    if (replica.desired === undefined) replica.precedence = ctx.precedenceOf(replica, desired);
    replica.desired = desired;
    replica.lost = false;
    if (!sameGeneration(replica.key.generation, desired.generation)) promote(ctx, replica, desired);
    replica.spec = desired.spec;
    replica.isMeasured = desired.isMeasured === true;
    if (hostsOf(desired.spec).length > 0) ctx.members.add(replica);
    if (desired.spec.namespaces !== undefined) ctx.joiners.add(replica);
    replica.exclusive = desired.exclusive;
    // A replica found without a record was released in case it had a lease. That binds only exclusive replicas.
    if (!desired.exclusive) ctx.released.delete(replica.keyText);
    if (first && desired.exclusive && !ctx.leaseValid(replica)) ctx.inherited.add(replica.keyText);
  }
  for (const replica of ctx.replicas.values()) {
    if (replica.desired === undefined || wanted.has(replica.id)) continue;
    replica.desired = undefined;
    ctx.touchSlot(replica);
  }
  for (const id of event.lost ?? []) {
    const replica = ctx.replicas.get(id);
    if (replica === undefined || replica.lost || replica.desired !== undefined) continue;
    replica.lost = true;
    ctx.touchSlot(replica);
  }
  for (const id of event.removed ?? []) {
    const replica = ctx.replicas.get(id);
    // As in Docker, `down` and `rm` leave no container of a service. Those of other tasks stay a while for their logs.
    // A job's output is saved before it ends, and each replica that stays adds to the cost of the next job.
    if (replica?.endCommitted && (replica.spec?.service !== undefined || isProcessJob(replica)))
      clearKept(ctx, replica);
  }
  ctx.evicting = [...ctx.replicas.values()].filter((c) => c.desired?.evicts);
  ctx.graces = event.graces;
  for (const replica of ctx.replicas.values()) if (ctx.graces?.get(replica.id) === 0) ctx.dirty.add(replica);
  if (current && !ctx.current) for (const replica of ctx.replicas.values()) ctx.touch(replica);
  ctx.current = current;
  ctx.wasCurrent ||= current;
  if (first) for (const kind of ctx.runtimes.keys()) if (ctx.runtimeUp(kind)) releaseInherited(ctx, kind);
}

/** Gives an adopted provisional replica (started during a partition) its committed generation, without a restart. */
function promote(ctx: ReconcileState, replica: Replica, desired: DesiredReplica): void {
  replica.key = { taskId: desired.taskId, slot: desired.slot, generation: desired.generation };
  replica.keyText = leaseText(replica.key);
  replica.endCommitted = false;
  ctx.touchSlot(replica);
  if (replica.phase === 'ended') reportEnd(ctx, replica);
}

/**
 * Releases each inherited exclusive generation that has no replica left in the runtime. The previous agent process may
 * already have reported it as released, and a release must be final. The master then assigns the slot again.
 */
function releaseInherited(ctx: ReconcileState, kind: RuntimeKind): void {
  if (ctx.inherited.size === 0) return;
  const here = [...ctx.replicas.values()].filter((c) => c.runtime === kind);
  // A replica of any spec version counts for its generation.
  for (const replica of here) if (replica.present) ctx.inherited.delete(replica.keyText);
  for (const replica of here) {
    if (!ctx.inherited.delete(replica.keyText)) continue;
    ctx.release(replica);
    ctx.touch(replica);
  }
}

function onListing(ctx: ReconcileState, kind: RuntimeKind, replicas: readonly ObservedReplica[]): void {
  ctx.runtimes.set(kind, { state: 'up', reason: '' });
  ctx.listed.add(kind);
  const seen = new Set<ReplicaId>();
  for (const found of replicas) {
    const id = formatReplicaId(found);
    seen.add(id);
    const replica = ctx.replicas.get(id) ?? ctx.add(found, kind);
    const isNew = !replica.present;
    replica.present = true;
    recordObserved(replica, found);
    if (found.running) {
      if (replica.phase !== 'ended') adopt(ctx, replica);
    } else if (
      replica.phase === 'running' ||
      replica.phase === 'lost' ||
      (isNew && replica.phase === 'waiting' && found.startedAt !== null)
    ) {
      ended(ctx, replica, listedExit(found));
    }
  }
  for (const replica of ctx.replicas.values()) {
    if (replica.runtime !== kind) continue;
    ctx.touch(replica);
    if (seen.has(replica.id)) continue;
    if (replica.phase === 'running' || replica.phase === 'lost') {
      replica.present = false;
      ended(ctx, replica, { exitCode: null, error: `it is gone from the ${kind} runtime`, unobserved: true });
    } else if (replica.phase === 'stopping') {
      // Its last stop failed. Only one that succeeds hands its data over and resumes its backups.
      if (replica.stopsOut === 0 && !replica.startOut) sendStop(ctx, replica, false, 'it is gone after a failed stop');
    } else if (replica.phase !== 'starting') replica.present = false;
  }
  releaseInherited(ctx, kind);
}

function recordObserved(replica: Replica, found: ObservedReplica): void {
  replica.handle = found.handle;
  replica.address = found.address;
  replica.ports = found.ports;
  replica.imageHealthCheck = found.imageHealthCheck;
  replica.startedAt = found.startedAt ?? replica.startedAt;
}

function onRuntimeDown(ctx: ReconcileState, kind: RuntimeKind, reason: string): void {
  ctx.runtimes.set(kind, { state: 'down', reason });
  for (const replica of ctx.replicas.values()) {
    if (replica.runtime !== kind) continue;
    if (replica.phase === 'running') {
      replica.phase = 'lost';
      replica.error = `the ${kind} runtime does not answer: ${reason}`;
      replica.health = 'none';
      replica.healthOut = false;
      ctx.timers.delete(`h${replica.id}`);
    }
    ctx.touch(replica);
  }
}

function startAnswered(ctx: ReconcileState, replica: Replica): void {
  if (!replica.startOut) return;
  replica.startOut = false;
  ctx.startsOut--;
}

function onStarted(ctx: ReconcileState, { replica: found, hasHook }: EventOf<'started'>): void {
  const replica = ctx.replicas.get(formatReplicaId(found)) ?? ctx.add(found, found.runtime);
  startAnswered(ctx, replica);
  replica.present = true;
  recordObserved(replica, found);
  replica.startedAt ??= ctx.wall;
  if (replica.phase === 'stopping') {
    // The stop in flight may have run before the replica existed.
    sendStop(ctx, replica, false, 'its start was answered after the stop');
  } else if (replica.phase === 'starting') {
    const early = replica.exit;
    started(ctx, replica);
    replica.error = found.note ?? '';
    if (hasHook) onPostStart(replica);
    if (early !== undefined || !found.running) ended(ctx, replica, early ?? { exitCode: found.exitCode, error: '' });
  } else if (found.running && replica.phase !== 'ended') adopt(ctx, replica);
}

function onLease(ctx: ReconcileState, { key, deadline, stopAllowanceMs }: LeaseDeadline): void {
  const keyText = leaseText(key);
  if (deadline === undefined || ctx.released.has(keyText)) {
    ctx.leases.delete(keyText);
    ctx.timers.delete(`l${keyText}`);
  } else {
    ctx.supervised.add(keyText);
    const fenceAt = deadline - (stopAllowanceMs ?? ctx.config.stopAllowanceMs);
    const staysValid = ctx.now < Math.min(fenceAt, ctx.leases.get(keyText)?.fenceAt ?? 0);
    ctx.leases.set(keyText, { fenceAt, slotText: slotText(key) });
    ctx.timers.set(`l${keyText}`, fenceAt);
    if (staysValid) return;
  }
  for (const replica of ctx.bySlot.get(slotText(key)) ?? []) if (replica.keyText === keyText) ctx.dirty.add(replica);
}

function onTimer(ctx: ReconcileState, name: string): void {
  if (name === 'f') return void ctx.effects.push({ type: 'facts' });
  const rest = name.slice(1);
  if (name.startsWith('l')) {
    const lease = ctx.leases.get(rest);
    ctx.leases.delete(rest);
    for (const replica of ctx.bySlot.get(lease?.slotText ?? '') ?? []) ctx.dirty.add(replica);
    return;
  }
  if (name.startsWith('r')) {
    const key = ctx.released.get(rest);
    for (const replica of ctx.bySlot.get(key === undefined ? '' : slotText(key)) ?? []) ctx.dirty.add(replica);
    return;
  }
  const replica = ctx.replicas.get(rest);
  if (replica === undefined) return;
  if (name.startsWith('h')) healthTimer(ctx, replica);
  else if (name.startsWith('e')) reportEnd(ctx, replica);
  else if (name.startsWith('k')) clearKept(ctx, replica);
  else if (replica.phase === 'starting') abandonStart(ctx, replica);
  else if (replica.phase === 'backing-up') requestFinalBackup(ctx, replica);
  else if (replica.phase === 'stopping') {
    if (replica.stopsOut === 0) sendStop(ctx, replica, false, 'again, after a failed stop');
    else {
      replica.stopsOut = 0;
      stopsAnswered(ctx, replica);
    }
  } else if (replica.phase === 'backoff' || replica.phase === 'blocked') {
    replica.phase = 'waiting';
    ctx.touch(replica);
  }
}

/** If two replicas share a key (an old spec version stopping, the new one waiting), reports the one that may run. */
function facts(ctx: ReconcileState): ReplicaFact[] {
  const best = new Map<string, Replica>();
  const weight = (replica: Replica): number => (mayRun(replica) ? 2 : 0) + (replica.desired !== undefined ? 1 : 0);
  for (const replica of ctx.replicas.values()) {
    const other = best.get(replica.keyText);
    if (other === undefined || weight(replica) > weight(other)) best.set(replica.keyText, replica);
  }
  return [...best.values()].map((c) => ({
    ...factOf(c, c.desired === undefined ? '' : waitsFor(ctx, c)),
    ...(ctx.queue.isQueued(c) && QUEUED),
  }));
}

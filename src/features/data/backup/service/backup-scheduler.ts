import { owedAfter } from '#core/backup/hand-over.ts';
import { debtMs } from '#core/backup/instants.ts';
import { type LocalStamp, withNewestBase } from '#core/backup/start.ts';
import type { ReplicaId, DesiredReplica } from '#core/reconcile/types.ts';
import { isQueued } from '#core/starts/start-times.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { replacementOf } from '#core/state/replacements.ts';
import { type BackupRecord, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatGeneration, sameGeneration } from '#model/generation.ts';
import type { MonoMs, TaskId } from '#model/ids.ts';
import type { Meeting } from '#model/instants.ts';
import { LIMITS } from '#model/limits.ts';
import { offsiteOnlyError } from '#model/offsite-only.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { backUp } from './back-up.ts';
import { BackupTurns } from './backup-turns.ts';
import { requireNotBranch, unsavedGroupData } from './final-backup.ts';
import { isEvacuated } from './evacuation.ts';
import { handOver, handOverVolume } from './hand-over.ts';
import { createImageVolumeReporter } from './image-volume-reporter.ts';
import { type RunningReplica, watchReplicas } from './present-replicas.ts';
import { aimOf, hasAllVolumes, restoreData } from './restore.ts';
import type { RestoreReporter } from './restore-reporter.ts';
import { noteStopped } from './reused-data.ts';
import type { BackupContext } from './context.ts';
import { dataOf, flushVolume, isInVolume } from './volume-context.ts';
import { type Entry, type LastCapture, type Occasion, runBackup, stampOf, type Together } from './run-backup.ts';
import { reportSavedAtShutdown } from './save-stopped.ts';
import { untilStalled } from './set-locks.ts';
import { HookFailed, type Writer } from './snapshots.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { LastBackup } from '#ports/task-backups.ts';

// Schedules the work on the data of this machine's replicas: a restore before each starts, periodic backups while it
// runs, and a final backup after it stops and before its slot is released. README.md describes the steps.

/** Delay of a data set's first backup. Short, because the data exists on no other machine yet. */
const FIRST_BACKUP_MS = 500;
/** Delay of the first backup if older ones exist. The replica may be busy loading its data while users wait. */
const BACKUP_AFTER_START_MS = 2_000;
const RECOVERY_POLL_MS = 500;
/** The longest that a backup waits while tasks on this machine wait for their turn to start. */
const MAX_POSTPONED_MS = 30_000;
/** A stopped replica's final backup fails after this time without progress. A slot that was moving then resumes on this machine. */
const FINAL_BACKUP_STALL_MS = 120_000;
/** How long a `keepMemory` request stays valid. The move has started or been abandoned by then. */
const MEMORY_WANTED_MS = 300_000;
/** A routine instant waits this long for other work on a member's data. */
const BUSY_MEMBER_MS = 5_000;
/** An instant that keeps a member waiting delays its routine backups by this much, unless that would repeat a `before` command. */
const INSTANT_WAIT_MS = 2_000;

export interface BackupScheduler extends DataHooks {
  /** Saves the replica's memory if it moves soon. Throws not_found if it is not here, refused if unsupported. */
  keepMemory(set: DataSetId): Promise<void>;
  /** Call when the replicas on this machine may have changed. */
  replicasChanged(): void;
  /**
   * Backs up everything that the replica has written so far. Throws not_found if it does not run here. With `memory`,
   * throws refused if the memory could not be saved; the data is still backed up.
   */
  backUpNow(set: DataSetId, memory?: boolean): Promise<BackupRecord>;
  /**
   * Does a backup's reading and sending, so that the final backup has little left to do. It records nothing, because a new backup
   * could make an old one expire. Throws not_found if the replica does not run here.
   */
  backUpAhead(set: DataSetId): Promise<void>;
  /** Backs up as a member of a common instant. Undefined if that failed before the backup began. `everyMs` is that of a routine one. */
  backUpTogether(set: DataSetId, meeting: Meeting, everyMs?: number): Promise<CommonBackup | undefined>;
  /** For a snapshot that does not become a backup. Throws not_found if the replica does not run here. */
  running(
    set: DataSetId,
    signal: AbortSignal,
  ): Promise<{ readonly writer: Writer; readonly stamp: LocalStamp; readonly stopped: AbortSignal }>;
  /** The status of the last backup run of each local replica that has a backup policy. */
  statuses(): ReadonlyMap<DataSetId, LastBackup>;
  /** Undefined if the replica does not run here, or has had no backup since it or the agent started. */
  lastCapture(set: DataSetId): LastCapture | undefined;
  /** Makes the next backup due now, and makes it read everything. */
  rescan(set: DataSetId): void;
  /** Whether the slot's last replica under this agent got its final backup. Not known of one that was handed over. */
  wasSavedAtStop(set: DataSetId): boolean;
  /** Whether the slot's final backup is running, and so has made progress lately. */
  isSaving(set: DataSetId): boolean;
  isBackingUp(): boolean;
  /** When the oldest backup that still runs began. */
  backingUpSince(): MonoMs | undefined;
  stop(): Promise<void>;
}

interface CommonBackup {
  readonly backup: BackupRecord;
  readonly isCommon: boolean;
}

/** `leadInstant` may take a common instant in place of a backup that is due. */
export function createBackupScheduler(
  ctx: BackupContext,
  reporter?: RestoreReporter,
  leadInstant?: (set: DataSetId) => Promise<void> | undefined,
): BackupScheduler {
  const { peer, local, clock, log } = ctx;
  const entries = new Map<DataSetId, Entry>();
  /** Replicas that were told to stop. They get no more periodic backups, but the final backup needs their details. */
  const stopping = new Map<ReplicaId, RunningReplica>();
  const savedAtStop = new Set<DataSetId>();
  const finalBackups = new Map<DataSetId, AbortSignal>();
  /** Replicas whose memory is to be saved, and the deadline by which they must be stopped for that. */
  const withMemory = new Map<ReplicaId, MonoMs>();
  const presentReplicas = watchReplicas(
    ctx,
    (set) => entries.get(set)?.of,
    (id) => stopping.has(id),
  );
  const closing = new AbortController();
  const reportImageVolumes = createImageVolumeReporter(ctx, closing.signal);
  let cancelTimer: (() => void) | undefined;
  /** Kept apart from the entries, because a backup outlives its entry if the replica's generation changes. */
  const inProgress = new Map<DataSetId, { readonly done: Promise<BackupRecord>; readonly cancel: AbortController }>();
  /** Of the running backups, oldest first. A final one is listed under its replica. */
  const startTimes = new Map<DataSetId | ReplicaId, MonoMs>();
  const turns = new BackupTurns(ctx, arm);
  const dueAtOf = (e: Entry): number => Math.max(e.dueAt, ...e.instants.values());
  const isIdle = (e: Entry): boolean =>
    e.isRunning && dueAtOf(e) < Infinity && !inProgress.has(e.of.set) && !skipsBackups(e.of.replica.taskId);
  const skipsBackups = (id: TaskId): boolean => isOffsiteOnly(peer.state().tasks.get(id)?.spec);
  /** An update and an eject also stop a task through a replacement, but they change none of such data. */
  const isBeingReplaced = (id: TaskId): boolean =>
    ['restore', 'import', 'rollout'].includes(replacementOf(peer.state(), id)?.kind ?? '');
  /** Data with `history: offsite` for which a restore has asked for a backup. Only such data gets a final one. */
  const neededForRestore = new Set<DataSetId>();

  function remove(set: DataSetId): void {
    entries.get(set)?.removed.abort();
    entries.delete(set);
  }

  function replicasChanged(): void {
    reportImageVolumes();
    const now = presentReplicas();
    for (const set of entries.keys()) if (!now.has(set)) remove(set);
    for (const [set, { of, isRunning }] of now) {
      const known = entries.get(set);
      if (known?.of.replicaId === of.replicaId && sameGeneration(known.of.replica.generation, of.replica.generation)) {
        // A changed policy applies from the next backup. A shorter interval brings that backup forward.
        if (known.of.policy.everyMs !== of.policy.everyMs)
          known.dueAt = Math.min(known.dueAt, clock.mono() + of.policy.everyMs) as MonoMs;
        if (of.policy.history === 'offsite' && known.of.policy.history !== 'offsite')
          inProgress.get(set)?.cancel.abort();
        known.of = of;
        known.isRunning = isRunning;
        continue;
      }
      const firstMs = peer.state().dataSets.has(set) ? BACKUP_AFTER_START_MS : FIRST_BACKUP_MS;
      const dueAt = (clock.mono() + Math.min(firstMs, of.policy.everyMs)) as MonoMs;
      remove(set);
      savedAtStop.delete(set);
      const status = { at: null, error: '' };
      entries.set(set, { of, isRunning, dueAt, removed: new AbortController(), status, instants: new Map() });
    }
    arm();
  }

  function arm(): void {
    cancelTimer?.();
    cancelTimer = undefined;
    if (closing.signal.aborted || turns.areTaken) return;
    const due = [...entries.values()].filter(isIdle).map(dueAtOf);
    if (due.length > 0) cancelTimer = clock.at(Math.min(...due) as MonoMs, beginDue);
  }

  function beginDue(): void {
    const now = clock.mono();
    const due = [...entries.values()].filter((e) => isIdle(e) && dueAtOf(e) <= now);
    const hasQueue = due.length > 0 && peer.replicas().some(isQueued);
    for (const entry of due.sort((a, b) => a.dueAt - b.dueAt)) {
      if (turns.areTaken) break;
      // An instant may just have reserved it.
      if (dueAtOf(entry) > now) continue;
      entry.postponedSince ??= now;
      if (ctx.volumes?.isRecovering(entry.of.set) || (hasQueue && now < entry.postponedSince + MAX_POSTPONED_MS)) {
        entry.dueAt = (now + RECOVERY_POLL_MS) as MonoMs;
        continue;
      }
      entry.postponedSince = undefined;
      const instant = leadInstant?.(entry.of.set);
      if (instant !== undefined) {
        // If the instant does not back the entry up, it is still due afterwards.
        void reserved(entry, 'leader', () => instant);
        continue;
      }
      begin(entry, 'due').catch((error: unknown) => {
        if (!closing.signal.aborted && entries.get(entry.of.set) === entry)
          log.warn({ set: entry.of.set, error: String(error) }, 'backup failed; retrying at the next interval');
      });
    }
    arm();
  }

  async function reserved<T>(entry: Entry, role: Meeting | 'leader', work: () => Promise<T>): Promise<T> {
    entry.instants.set(role, entry.of.policy.before.length > 0 ? Infinity : clock.mono() + INSTANT_WAIT_MS);
    try {
      return await work();
    } finally {
      entry.instants.delete(role);
      arm();
    }
  }

  function begin(
    entry: Entry,
    occasion: Occasion,
    memory = entry.of.policy.what?.includes('memory'),
    together?: Together,
  ): Promise<BackupRecord> {
    const cancel = new AbortController();
    const signal = AbortSignal.any([cancel.signal, closing.signal]);
    /** Stays 0 after a failure, which is retried at the usual interval. */
    let restMs = 0;
    const earlyMs =
      together?.everyMs === undefined ? 0 : debtMs(entry.of.policy, together.everyMs, entry.dueAt - clock.mono());
    if (together) signal.addEventListener('abort', together.meeting.leave);
    turns.begin(entry.of.set);
    const done = untilStalled(ctx.locks, LIMITS.dataStallMs)
      .run(entry.of.set, signal, async (s) => {
        const result = await runBackup(ctx, entry, { occasion, memory, together, reporter, turns }, s);
        restMs = result.restMs;
        return result.backup;
      })
      .catch((error: unknown) => {
        const output = error instanceof HookFailed && error.output ? `: ${error.output}` : '';
        if (!signal.aborted) entry.status = { ...entry.status, error: toTaskOrgError(error).message + output };
        throw error;
      })
      .finally(() => {
        inProgress.delete(entry.of.set);
        startTimes.delete(entry.of.set);
        turns.end(entry.of.set);
        if (together) entry.instants.delete('leader');
        const waitMs = Math.max(entry.of.policy.everyMs, restMs) + earlyMs;
        if (occasion !== 'ahead') entry.dueAt = (clock.mono() + waitMs) as MonoMs;
        arm();
      });
    inProgress.set(entry.of.set, { done, cancel });
    startTimes.set(entry.of.set, clock.mono());
    return done;
  }

  function need(set: DataSetId): Entry {
    const entry = entries.get(set);
    if (entry === undefined)
      throw new TaskOrgError('not_found', `no replica with data called ${set} runs on this machine`);
    return entry;
  }

  async function beforeStop(replicaId: ReplicaId): Promise<boolean> {
    // Refresh only for an unknown replica, which may have just been found running. A known one keeps its entry, because
    // the task may have a new spec version by now.
    if (![...entries.values()].some(({ of }) => of.replicaId === replicaId)) replicasChanged();
    for (const [set, entry] of entries) {
      if (entry.of.replicaId !== replicaId) continue;
      stopping.set(replicaId, entry.of);
      remove(set);
      inProgress.get(set)?.cancel.abort();
      await inProgress.get(set)?.done.catch(() => {});
    }
    return stopping.has(replicaId);
  }

  async function afterStop(replicaId: ReplicaId, inOrder: boolean): Promise<void> {
    const of = stopping.get(replicaId);
    const owed = owedAfter(peer, replicaId);
    // A killed replica gets no final backup, and its slot continues without the last writes, unless the slot is being
    // moved.
    const set = owed?.set ?? (inOrder ? of?.set : undefined);
    try {
      if (set === undefined) return;
      startTimes.set(replicaId, clock.mono());
      const isNeeded = neededForRestore.delete(set) && of !== undefined && isBeingReplaced(of.replica.taskId);
      if (owed === undefined && of?.policy.history === 'offsite' && !isNeeded) return await flushVolume(ctx, set);
      // An evacuated slot cannot resume here, so its backup continues for as long as it takes.
      const stallMs = owed !== undefined && isEvacuated(owed) ? LIMITS.dataStallMs : FINAL_BACKUP_STALL_MS;
      // A replicated task that starts again has its data in the volume, and must not stay down for a backup that takes hours.
      const isWaiting = isInVolume(ctx, set) && ownerOf(peer.state(), set)?.task.desired === 'running';
      const until = isWaiting
        ? AbortSignal.any([closing.signal, AbortSignal.timeout(FINAL_BACKUP_STALL_MS)])
        : closing.signal;
      await untilStalled(ctx.locks, stallMs).urgent(set, until, async (s) => {
        finalBackups.set(set, s);
        if (owed !== undefined && isInVolume(ctx, set)) return await handOverVolume(ctx, owed, s);
        // Its data may never have been restored. An empty or partial backup would take the place of the newest.
        const found = await dataOf(ctx, set).local.stamp(set);
        const hasData = of?.hasStarted === true || (found !== undefined && found.partial !== true);
        const stamp = of && hasData ? await stampOf(ctx, of, s) : undefined;
        if (owed !== undefined) await handOver(ctx, owed, s);
        else if (of !== undefined && stamp !== undefined) {
          const backup = await backUp(dataOf(ctx, set), stamp, undefined, s);
          reporter?.backedUp(of.replica, backup, clock.mono(), true);
          savedAtStop.add(set);
        }
        await noteStopped(dataOf(ctx, set), set);
      });
    } catch (error) {
      log.warn({ set, error: String(error) }, 'the last backup of a stopped replica failed; its data stays here');
    } finally {
      stopping.delete(replicaId);
      if (set !== undefined) finalBackups.delete(set);
      startTimes.delete(replicaId);
    }
  }

  async function backUpNow(set: DataSetId, memory?: boolean, isAhead = false): Promise<BackupRecord> {
    const requested = need(set);
    const { taskId, spec } = requested.of.replica;
    if (skipsBackups(taskId)) {
      // The request of a restore can arrive before its record.
      if (!isBeingReplaced(taskId)) await ctx.catchUp();
      if (!isBeingReplaced(taskId)) throw offsiteOnlyError(spec.name);
      neededForRestore.add(set);
    }
    // A backup in progress may have read the files before the caller's last write.
    while (inProgress.has(set)) await inProgress.get(set)?.done.catch(() => {});
    const entry = entries.get(set) ?? requested;
    log.debug({ set, generation: formatGeneration(entry.of.replica.generation) }, 'a backup was asked for');
    const begun = isAhead ? begin(entry, 'ahead', false) : begin(entry, 'asked', memory || undefined);
    const backup = await begun.catch((cause: unknown) => {
      if (entries.get(set) === entry && !closing.signal.aborted) throw cause;
      const why = closing.signal.aborted ? 'the peer is shutting down' : 'the task stopped or moved';
      throw new TaskOrgError('busy', `interrupted because ${why}`, { retryable: true, cause });
    });
    if (memory && entry.status.error !== '') throw new TaskOrgError('refused', entry.status.error);
    return backup;
  }

  async function backUpTogether(set: DataSetId, meeting: Meeting, everyMs?: number): Promise<CommonBackup | undefined> {
    const entry = need(set);
    if (everyMs !== undefined && ctx.volumes?.isRecovering(set)) return undefined;
    return await reserved(entry, meeting, async () => {
      const patience = everyMs === undefined ? closing.signal : AbortSignal.timeout(BUSY_MEMBER_MS);
      await unlessAborted(
        ctx.locks.run(set, patience, async () => {}),
        patience,
      );
      if ((await meeting.reach('admitted')) === 'alone') return undefined;
      // The others' commands may take a minute, during which this member keeps its own interval.
      if (entry.of.policy.before.length === 0) await meeting.reach('hooked');
      while (inProgress.has(set)) await inProgress.get(set)?.done.catch(() => {});
      if (entries.get(set) !== entry || closing.signal.aborted) return undefined;
      const together: Together = { meeting, everyMs };
      const backup = await begin(entry, everyMs === undefined ? 'asked' : 'due', false, together);
      return { backup, isCommon: together.isCommon === true };
    });
  }

  async function afterCompletion(replicaId: ReplicaId, replica: DesiredReplica, outer: AbortSignal): Promise<void> {
    if (skipsBackups(replica.taskId)) return;
    replicasChanged();
    const set = dataSetOf(replica.spec.name, replica.slot);
    const entry = entries.get(set);
    if (entry !== undefined) {
      const signal = AbortSignal.any([outer, closing.signal]);
      // This backup cancels a periodic one, and is itself cancelled by a stop.
      const backup = await untilStalled(ctx.locks, LIMITS.dataStallMs).soon(set, signal, async (s) => {
        const stamp = await stampOf(ctx, entry.of, s);
        return await backUp(dataOf(ctx, set), stamp, undefined, s);
      });
      requireNotBranch(ctx, set, backup);
    } else if (peer.state().tasks.get(replica.taskId)?.spec.backup !== undefined)
      throw new TaskOrgError('busy', `replica ${replicaId} is being stopped`, { retryable: true });
    const shared = await unsavedGroupData(ctx, replica);
    if (shared !== undefined) requireNotBranch(ctx, shared, await backUpNow(shared));
  }

  return {
    beforeStart: async (assigned, runtime, signal, onProgress) => {
      if (assigned.spec.backup === undefined) return;
      const set = dataSetOf(assigned.spec.name, assigned.slot);
      const { dataSets, tasks } = peer.state();
      const slot = tasks.get(assigned.taskId)?.slots[assigned.slot];
      const replica = withNewestBase(assigned, newestBackup(dataSets.get(set)), slot);
      const restore = (s: AbortSignal) => restoreData(ctx, replica, runtime, s, onProgress);
      const report = reporter?.beforeRestore(replica);
      const outcome = await ctx.locks.urgent(set, signal, restore, aimOf(replica.base));
      report?.(outcome).catch((error: unknown) => log.warn({ set, error: String(error) }, 'restore not reported'));
    },
    bringsAll: async (replica, signal) => {
      const { base, spec } = replica;
      return (
        spec.backup !== undefined &&
        base !== undefined &&
        (await hasAllVolumes(ctx, ctx.runtime(spec.runtime), base.root, replica, signal))
      );
    },
    beforeStop,
    keepMemory: async (set) => {
      const { of } = need(set);
      const { name } = of.replica.spec;
      if ((await local.stamp(set))?.parts.some((part) => part.name === 'memory') !== true)
        throw new TaskOrgError('refused', `${name} cannot take its memory along without the files that it has open`, {
          hint: `a container can: task-org backup policy ${name} --what layer; then, once, task-org restart ${name}`,
        });
      withMemory.set(of.replicaId, (clock.mono() + MEMORY_WANTED_MS) as MonoMs);
    },
    takesMemory: (replicaId) => {
      const until = withMemory.get(replicaId);
      withMemory.delete(replicaId);
      const replica = stopping.get(replicaId)?.replica;
      const slot = replica && peer.state().tasks.get(replica.taskId)?.slots[replica.slot];
      // Only a move keeps memory. After a restart or a stop, the replica should start fresh.
      const isMoved = slot?.state.kind === 'closed' && slot.state.move !== undefined;
      return isMoved && until !== undefined && clock.mono() < until;
    },
    afterStop: async (replicaId, inOrder) => {
      await afterStop(replicaId, inOrder);
      await reportSavedAtShutdown(ctx, replicaId);
    },
    afterCompletion,
    replicasChanged,
    backUpNow,
    backUpTogether,
    backUpAhead: async (set) => void (await backUpNow(set, false, true)),
    running: async (set, signal) => {
      const { of, removed } = need(set);
      return {
        writer: of,
        stamp: await ctx.locks.run(set, signal, (s) => stampOf(ctx, of, s)),
        stopped: removed.signal,
      };
    },
    wasSavedAtStop: (set) => savedAtStop.has(set),
    statuses: () => new Map([...entries].map(([set, { status }]) => [set, status])),
    lastCapture: (set) => entries.get(set)?.capture,
    rescan: (set) => {
      const entry = need(set);
      entry.needsRescan = true;
      entry.dueAt = clock.mono();
      arm();
    },
    isSaving: (set) => finalBackups.get(set)?.aborted === false,
    isBackingUp: () => turns.isInUse || stopping.size > 0,
    backingUpSince: () => startTimes.values().next().value,
    stop: async () => {
      closing.abort();
      cancelTimer?.();
      await Promise.allSettled([...inProgress.values()].map(({ done }) => done));
    },
  };
}

import type { LocalStamp } from '#core/backup/start.ts';
import type { BackupRecord } from '#model/backups.ts';
import type { MonoMs } from '#model/ids.ts';
import type { Meeting } from '#model/instants.ts';
import type { Capture, Instant } from '#ports/data-trees.ts';
import type { LastBackup } from '#ports/task-backups.ts';
import { backUp } from './back-up.ts';
import type { BackupTurns } from './backup-turns.ts';
import { type BackupContext, epochIdFor, newestOf } from './context.ts';
import { NOTHING_TO_BACK_UP, partsOf, withImageParts } from './image-parts.ts';
import { instantNow } from './instant.ts';
import { restAfterScanMs, shortcutsFor } from './large-data.ts';
import type { RunningReplica } from './present-replicas.ts';
import type { RestoreReporter } from './restore-reporter.ts';
import { dataOf, isInVolume } from './volume-context.ts';

// One backup of a running replica, and what the scheduler remembers of it.

export type Occasion = 'due' | 'asked' | 'ahead';

export interface Together {
  readonly meeting: Meeting;
  readonly everyMs: number | undefined;
  isCommon?: boolean;
}

export interface LastCapture {
  readonly backup: BackupRecord;
  /** The backup has everything written before this. Later than its `at` if the data has not changed since. */
  readonly since: Instant;
  /** Aborted when the replica stops. */
  readonly stopped: AbortSignal;
}

export interface Entry {
  of: RunningReplica;
  /** False while the replica is stopping and only its final backup remains. */
  isRunning: boolean;
  status: LastBackup;
  capture?: LastCapture;
  readonly removed: AbortController;
  needsRescan?: boolean;
  dueAt: MonoMs;
  /** Since when a backup that is due has waited for other tasks' starts. */
  postponedSince?: number | undefined;
  /** The common instants that it leads or waits for. Each has the time before which no routine backup begins meanwhile. */
  readonly instants: Map<Meeting | 'leader', number>;
}

interface RunOptions {
  readonly occasion: Occasion;
  readonly memory: boolean | undefined;
  readonly together: Together | undefined;
  readonly reporter: RestoreReporter | undefined;
  readonly turns: BackupTurns;
}

/** The caller holds the data set's lock. `restMs` is the least delay of the next routine backup. */
export async function runBackup(
  ctx: BackupContext,
  entry: Entry,
  { occasion, memory, together, reporter, turns }: RunOptions,
  signal: AbortSignal,
): Promise<{ readonly backup: BackupRecord; readonly restMs: number }> {
  const { clock, log } = ctx;
  const at = clock.wall();
  const begunAt = clock.mono();
  const since = instantNow();
  const { of, needsRescan: rescan = false } = entry;
  let error = '';
  const onMemoryMissing = (why: string): void => {
    error = `its memory is not in the backup: ${why}`;
  };
  // Nothing can write to a replicated volume without an event, so a backup on request need not scan it either.
  const isReplicated = isInVolume(ctx, of.set);
  const last = entry.capture?.backup ?? (isReplicated ? newestOf(ctx, of.set) : undefined);
  const isRoutine = (occasion === 'due' || isReplicated) && !rescan && entry.status.error === '';
  let scanMs = 0;
  const whileWaiting = <T>(wait: Promise<T>): Promise<T> => turns.whileWaiting(of.set, wait);
  const meeting: Meeting | undefined = together && {
    ...together.meeting,
    reach: (step, needsRepeat) => whileWaiting(together.meeting.reach(step, needsRepeat)),
  };
  const writer = {
    ...of,
    ...shortcutsFor(of, last, isRoutine),
    meeting,
    whileWaiting,
    onCaptured: (capture: Capture): void => {
      scanMs = capture.scanMs ?? 0;
      if (together) together.isCommon = capture.isCommon === true;
    },
    rescan,
    isUnrecorded: occasion === 'ahead',
    generation: of.replica.generation,
    ...(memory ? { onMemoryMissing } : {}),
  };
  const stamp = await stampOf(ctx, of, signal);
  const backup = await backUp(dataOf(ctx, of.set), stamp, writer, signal);
  if (occasion === 'ahead') return { backup, restMs: 0 };
  if (stamp.parts.length === 0) {
    error = NOTHING_TO_BACK_UP;
    if (entry.status.error !== error) log.warn({ set: of.set }, error);
  }
  entry.status = { at, error };
  entry.capture = { backup, since, stopped: entry.removed.signal };
  if (rescan) entry.needsRescan = false;
  reporter?.backedUp(of.replica, backup, begunAt, false);
  let restMs = ctx.gate?.restAfterBackupMs(clock.mono() - begunAt) ?? 0;
  if (occasion === 'due') restMs = Math.max(restMs, restAfterScanMs(scanMs, of.policy.everyMs));
  return { backup, restMs };
}

/** The stamp that was written before the replica started. Writes one if there is none. */
export async function stampOf(
  ctx: BackupContext,
  { set, replica, runtime }: RunningReplica,
  signal: AbortSignal,
): Promise<LocalStamp> {
  const data = dataOf(ctx, set);
  const stamp = await data.local.stamp(set);
  if (stamp !== undefined) return await withImageParts(data, runtime, replica, stamp, signal);
  const { taskId, generation } = replica;
  const parts = await partsOf(data, runtime, replica, {}, signal);
  const epochId = epochIdFor(ctx, generation);
  const first = { set, taskId, parts, generation, epochId, root: null, parent: null, settled: false };
  await data.local.write(first);
  return first;
}

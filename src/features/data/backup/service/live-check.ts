import { realpath } from 'node:fs/promises';
import { withStallTimeout } from '#adapters/worker/stall-timeout.ts';
import { isLargeData } from '#core/backup/holders.ts';
import { type Check, DAY_MS } from '#core/backup/reading-budget.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import type { CheckPart } from '#model/background-checks.ts';
import { checkFailure, type LiveCheck, type LiveFindings, mayBeDamaged } from '#model/backup-checks.ts';
import { type BackupRecord, backupOf, type ChunkId, type DataPart, type DataSetId } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { startRounds } from '#services/rounds.ts';
import { LIMITS } from '#model/limits.ts';
import type { LiveRequest } from '#ports/data-trees.ts';
import { stepIfDue } from '#services/background-checks.ts';
import { commit } from '#services/commit.ts';
import { recordLiveCheck } from '../core-checks.ts';
import { backUp } from './back-up.ts';
import type { BackupScheduler } from './backup-scheduler.ts';
import { partOfBackup, unlessPostponed } from './background-gate.ts';
import { type BackupContext, newestOf } from './context.ts';
import { dataOf, isInVolume } from './volume-context.ts';
import { instantNow } from './instant.ts';
import { isInUse } from './orphaned-data.ts';
import { isHeldFor } from '#model/released/causes.ts';

// Compares backups with the volumes on this machine: on request, and in the background.

const ROUND_MS = 60_000;
/** A check is retried if it failed, could not run, or found every file changed. */
const SCHEDULE = { firstMs: 0, everyMs: DAY_MS, retryMs: 10 * 60_000 };
/** A start of a large replicated volume does not read it at once, so that a reboot or a move costs what has changed. */
const LARGE_FIRST_MS = 10 * 60_000;
const BACKGROUND_BYTES_PER_SECOND = 32 * 1024 * 1024;

type Scheduler = Pick<BackupScheduler, 'statuses' | 'lastCapture' | 'rescan'>;

/** Process memory is on disk only while it is captured. */
const livePartsOf = ({ parts }: LocalStamp): Promise<DataPart[]> =>
  Promise.all(
    parts.filter(({ name }) => name !== 'memory').map(async ({ name, path }) => ({ name, path: await realpath(path) })),
  );

/**
 * Compares the last backup of a replica that runs here with its volumes, and records the result. Throws if it cannot compare.
 * In the `background` it compares one part, whose success is recorded only if it `isConclusive`.
 */
export async function checkLive(
  ctx: BackupContext,
  scheduler: Scheduler,
  set: DataSetId,
  signal: AbortSignal,
  background?: { readonly part: CheckPart; readonly isConclusive: boolean },
): Promise<LiveCheck> {
  const { peer, clock, log } = ctx;
  const capture = scheduler.lastCapture(set);
  const stamp = capture && (await dataOf(ctx, set).local.stamp(set));
  if (capture === undefined || stamp === undefined)
    throw new TaskOrgError('busy', 'the replica is not running, or has had no backup since it or its peer started', {
      retryable: true,
    });
  const { backup, since } = capture;
  const request = {
    root: backup.root,
    parts: await livePartsOf(stamp),
    since,
    ...(background && { part: background.part, bytesPerSecond: BACKGROUND_BYTES_PER_SECOND }),
  };
  // After a stop, a restore may replace the volume, and open files would keep a replicated one from being unmounted.
  const whileRunning = AbortSignal.any([signal, capture.stopped]);
  const requireRunning = (): void => {
    if (capture.stopped.aborted)
      throw new TaskOrgError('busy', 'the replica stopped during the comparison', { retryable: true });
  };
  const check: LiveCheck = await ctx.blobs
    .withRefetch(backup.root, whileRunning, async () => {
      const { leftOutDirectories = [], ...found } = await compareWith(ctx, set, backup, request, whileRunning);
      const namesDirectories = leftOutDirectories.length > 0 && clusterSupports(peer.state(), 15);
      return {
        ...found,
        ...(namesDirectories && { leftOutDirectories }),
        root: backup.root,
        at: clock.wall(),
        by: peer.self,
      };
    })
    .finally(requireRunning);

  const failure = checkFailure(check);
  if (failure !== '') log.error({ set, root: check.root, failure }, 'a backup differs from its volume');
  if (background === undefined) ctx.budget.finishedOnRequest('backup', set, backup.sizeBytes, Math.round(check.at));
  if (failure !== '' || background?.isConclusive !== false)
    await commit(
      ctx,
      `the check of ${set}`,
      recordLiveCheck.create({ by: peer.self, at: check.at }, { set, check }),
    ).catch(
      // The caller still gets the result. Nothing is held, so a damaged volume is not read again below.
      (error: unknown) => log.warn({ set, error: String(error) }, 'a comparison with the volume was not recorded'),
    );
  if (failure !== '' && isSafeToRescan(ctx, set, check)) scheduler.rescan(set);
  return check;
}

/** The content of a backup that this machine does not hold is not fetched, because it may have no room for it. */
async function compareWith(
  { peer, blobs, trees }: BackupContext,
  set: DataSetId,
  backup: BackupRecord,
  request: LiveRequest,
  signal: AbortSignal,
): Promise<LiveFindings> {
  // The holders may have changed since the backup was taken.
  const { holders } = backupOf(peer.state().dataSets.get(set), backup.root) ?? backup;
  const fetch = async (id: ChunkId): Promise<Uint8Array> => (await blobs.read([id], holders, signal))[0] as Uint8Array;
  if (!holders.includes(peer.self)) return await trees.compareLive({ ...request, fetch }, signal);
  // A large backup is compared in parts, which fetch what they miss.
  if (!blobs.large.isLarge(backup.sizeBytes)) await blobs.get(backup, signal);
  return await trees.compareLive(request, signal);
}

/**
 * A rescan reads every file, so it would back up a damaged one and would keep failing on an unreadable one. With
 * possible damage it is safe only once the good backup is held.
 */
function isSafeToRescan({ peer }: BackupContext, set: DataSetId, check: LiveCheck): boolean {
  if (check.unreadable > 0) return false;
  if (!mayBeDamaged(check)) return true;
  const backups = peer.state().dataSets.get(set)?.backups ?? [];
  return backups.some(({ root, held }) => held && (root === check.root || isHeldFor(held, check)));
}

/**
 * A stopped replica takes no further backups, so one that lacks files would stay the newest, and the next start elsewhere would lose
 * them. This backs such data up again.
 */
export async function completeStoppedBackup(ctx: BackupContext, set: DataSetId, signal: AbortSignal): Promise<void> {
  await ctx.locks.run(set, signal, async (s) => {
    const stamp = await ctx.local.stamp(set);
    const newest = newestOf(ctx, set);
    if (stamp === undefined || !stamp.settled || stamp.partial || isInUse(ctx, stamp)) return;
    if (newest?.root !== stamp.root || stamp.parent !== stamp.root || newest.source !== ctx.peer.self) return;
    // Only releases that do not record `leftOut` could omit files from a backup unnoticed.
    if (newest.leftOut !== undefined) return;
    const request = { root: newest.root, parts: await livePartsOf(stamp), since: instantNow(), skipsContent: true };
    const found = await ctx.trees.compareLive(request, s);
    if (found.missing === 0 || mayBeDamaged(found)) return;
    ctx.log.warn(
      { set, failure: checkFailure(found) },
      'the last backup of a stopped replica is incomplete; taking another',
    );
    await backUp(ctx, { ...stamp, root: null }, undefined, s);
  });
}

/** Compares each replica's data soon after the replica or the agent starts and then daily, or less often if it is large. */
export function startLiveChecks(ctx: BackupContext, scheduler: Scheduler): { stop(): Promise<void> } {
  const { peer, clock, log } = ctx;
  /** By data set: the time of the last comparison that has failed in the background. Its part is the next to be compared. */
  const failedAt = new Map<DataSetId, number>();
  /** Data found on this disk at the start that has not been examined yet. */
  let unexamined: Set<DataSetId> | undefined;
  const { signal: closing, stop } = startRounds({ clock, pauseMs: ROUND_MS }, round, (error) =>
    log.warn({ error: String(error) }, 'backups were not compared with their volumes'),
  );

  async function attempt<T>(set: DataSetId, work: (signal: AbortSignal) => Promise<T>): Promise<T | undefined> {
    try {
      closing.throwIfAborted();
      return await withStallTimeout(LIMITS.dataStallMs, [closing], work);
    } catch (error) {
      if (!closing.aborted) log.debug({ set, error: String(error) }, 'comparison with the volume postponed');
      return undefined;
    }
  }

  async function round(): Promise<void> {
    unexamined ??= new Set((await ctx.local.stamps()).map(({ set }) => set));
    if (unexamined.size > 0 && (await ctx.catchUp()))
      for (const set of unexamined)
        if (await attempt(set, (signal) => completeStoppedBackup(ctx, set, signal).then(() => true)))
          unexamined.delete(set);
    for (const set of scheduler.statuses().keys()) await compareIfDue(set);
  }

  async function compareIfDue(set: DataSetId): Promise<void> {
    const { backup, stopped } = scheduler.lastCapture(set) ?? {};
    if (backup === undefined) return;
    const isLarge = isInVolume(ctx, set) && isLargeData(backup.sizeBytes);
    const check: Check = {
      kind: 'backup',
      set,
      ...SCHEDULE,
      ...(isLarge && { firstMs: LARGE_FIRST_MS }),
      occasion: stopped,
    };
    const compare = async (doneBytes: number) => {
      const part = partOfBackup(backup, doneBytes);
      // A part that passes says nothing about a failure in another.
      const isRetry = failedAt.has(set) && failedAt.get(set) === peer.state().dataSets.get(set)?.compared?.at;
      const isLast = part.end >= part.totalBytes;
      const background = { part, isConclusive: isLast || isRetry };
      const found = await attempt(set, (signal) => checkLive(ctx, scheduler, set, signal, background));
      if (found === undefined) return undefined;
      if (checkFailure(found) !== '') return void failedAt.set(set, found.at);
      failedAt.delete(set);
      // Files that change all the time must not keep the later parts from being compared.
      return found.compared > 0 || part.start > 0 || !isLast ? part : undefined;
    };
    const work = { kind: 'comparison', set, sizeBytes: backup.sizeBytes } as const;
    await stepIfDue(ctx, check, compare, (run) => unlessPostponed(ctx.gate, work, run));
  }

  return { stop };
}

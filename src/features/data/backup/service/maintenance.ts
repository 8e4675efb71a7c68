import { runsOn } from '#core/backup/recovery-estimate.ts';
import { newestBackup } from '#model/backups.ts';
import { stepIfDue } from '#services/background-checks.ts';
import { startRounds } from '#services/rounds.ts';
import { backUpBetweenRuns } from './between-runs.ts';
import { handOverOwed } from './hand-over.ts';
import { createHoldingsCheck } from './holdings-check.ts';
import { reconcileOrphanedData } from './orphaned-data.ts';
import { refillBackups, repairBackups } from './repair.ts';
import type { BackupContext } from './context.ts';
import { measureLostWrites } from './lost-writes.ts';
import { removeAbandonedStaging } from './running-data.ts';
import { createStandbys, freeStandbySpace, standbyItems } from './standbys.ts';
import { createSurplusRelease, surplusItems } from './surplus-holders.ts';
import { createReturnCheck } from './returned-files.ts';
import { createThinning } from './thinning.ts';
import { createTrials } from './trial-restore.ts';
import { isInVolume } from './volume-context.ts';

// Periodic background work on this machine's data, one step at a time.

const ROUND_MS = 10_000;
const ROUNDS_PER_REFETCH = 60;
const ROUNDS_PER_SCRUB = 6;
/** Bytes verified per scrub. At this rate a terabyte takes about six weeks, and the disk stays mostly idle. */
const SCRUB_BYTES = 16 * 1024 * 1024;

export function startMaintenance(ctx: BackupContext): { stop(): Promise<void> } {
  const { signal, stop } = startRounds({ clock: ctx.clock, pauseMs: ROUND_MS }, work, (error) =>
    ctx.log.warn({ error: String(error) }, 'data maintenance failed; retrying later'),
  );
  const trials = createTrials(ctx, signal);
  const runRound = createRounds(ctx, signal, createThinning(ctx, signal));
  let round = 0;
  ctx.blobs.space.register({ kinds: ['standby'], list: () => standbyItems(ctx) });
  ctx.blobs.space.register({ kinds: ['surplus-copy'], list: async () => surplusItems(ctx) });

  async function work(): Promise<void> {
    round++;
    if (round % ROUNDS_PER_SCRUB === 1)
      await removeAbandonedStaging(ctx, signal).catch((error: unknown) =>
        ctx.log.warn({ error: String(error) }, 'the files of an interrupted restore could not be removed'),
      );
    if (isRestoreTarget(ctx)) await ctx.trees.prewarm();
    const due = {
      scrub: round % ROUNDS_PER_SCRUB === 0,
      refetch: round % ROUNDS_PER_REFETCH === 0,
      collect: await ctx.blobs.isCollectionDue(signal),
    };
    if (await runRound(due)) trials.begin();
  }

  return {
    stop: () =>
      stop()
        .then(() => trials.done)
        .then(() => ctx.reuse.background?.done),
  };
}

/**
 * Whether this machine holds the newest backup of a slot that runs elsewhere, and so is likely to restore it in a failover. A slot in a
 * replicated volume continues on a copy instead.
 */
export function isRestoreTarget(ctx: BackupContext): boolean {
  const { peer } = ctx;
  for (const set of peer.state().dataSets.values()) {
    if (set.hostPath !== undefined || isInVolume(ctx, set.id)) continue;
    const on = runsOn(peer.state(), set);
    if (on !== null && on !== peer.self && newestBackup(set)?.holders.includes(peer.self) === true) return true;
  }
  return false;
}

async function writeDeferredStamps({ local, locks }: BackupContext, signal: AbortSignal): Promise<void> {
  for (const stamp of local.deferred?.() ?? [])
    await locks.run(stamp.set, signal, async () => {
      if (local.deferred?.().includes(stamp)) await local.write(stamp, true);
    });
}

/** Returns a function that runs one round. It yields false if there is no data or the records may be stale. */
export function createRounds(
  ctx: BackupContext,
  signal: AbortSignal,
  thin?: () => Promise<void>,
): (due: { readonly scrub: boolean; readonly refetch?: boolean; readonly collect: boolean }) => Promise<boolean> {
  const refreshStandbys = createStandbys(ctx, signal);
  const checkReturns = createReturnCheck(ctx, signal);
  const checkHoldings = createHoldingsCheck(ctx, signal);
  const releaseSurplus = createSurplusRelease(ctx, signal);
  let damaged = 0;

  /** With `again`, also retries damaged chunks that could not be refetched earlier. */
  async function scrub(again: boolean): Promise<undefined> {
    const { next, spoiled } = await ctx.blobs.scrub(ctx.budget.lastChunk, SCRUB_BYTES, signal);
    ctx.budget.lastChunk = next;
    if (spoiled.length > damaged)
      ctx.log.error({ chunks: spoiled.length }, 'damaged chunks were found on this disk; they are fetched again');
    if (spoiled.length > damaged || (again && spoiled.length > 0)) await refillBackups(ctx, signal);
    damaged = spoiled.length;
  }

  return async (due) => {
    await handOverOwed(ctx, signal);
    await freeStandbySpace(ctx, signal).catch((error: unknown) =>
      ctx.log.debug({ error: String(error) }, 'the space of standbys was not checked'),
    );
    await writeDeferredStamps(ctx, signal);
    const keepsData = due.collect || ctx.peer.state().dataSets.size > 0 || (await ctx.local.stamps()).length > 0;
    // Move or delete data only on current records: a holder that has just returned does not know about its successor
    // yet.
    if (!keepsData || !(await ctx.catchUp())) return false;
    // First, because the other steps may fail for lack of space.
    await thin?.().catch((error: unknown) => ctx.log.debug({ error: String(error) }, 'thinning of backups postponed'));
    await reconcileOrphanedData(ctx, signal);
    await measureLostWrites(ctx, signal);
    await checkReturns();
    // After the stamps of removed data are gone, and before the steps that can take hours.
    if (due.collect)
      await ctx.blobs.collect(signal).catch((error: unknown) => {
        signal.throwIfAborted();
        ctx.log.warn({ error: String(error) }, 'the collection of unused chunks failed; retrying later');
      });
    await backUpBetweenRuns(ctx, signal);
    await refreshStandbys();
    await checkHoldings(due.scrub);
    await repairBackups(ctx, signal);
    await releaseSurplus();
    // The budget must not delay the repair of damaged chunks.
    if (due.refetch) await scrub(true);
    else if (due.scrub) await stepIfDue(ctx, 'chunks', () => scrub(false));
    ctx.budget.forgetUnless((set) => ctx.peer.state().dataSets.has(set));
    return true;
  };
}

import type { Check } from '#core/backup/reading-budget.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { backupOf, type DataSetId, type DataSize, newestBackup } from '#model/backups.ts';
import { stepIfDue } from '#services/background-checks.ts';
import { allocatedFor } from '#core/space/ledger.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import { partOfBackup, unlessPostponed, untilInterrupted } from './background-gate.ts';
import { type BackupContext, newestOf } from './context.ts';
import { isInUse, removeData } from './orphaned-data.ts';
import { prefetchData } from './restore.ts';
import type { Refresh } from './reuse-checks.ts';
import { couldTakeOver, hasRoom, isLarge, isWithinLimit } from './standby-policy.ts';
import { isCloseTo } from './standby-status.ts';

// Warm standbys. A machine that holds a slot's newest backup and could run the slot keeps that backup restored. After a
// failover, only the changes since then remain to be restored.

/** Minimum time between refreshes of a standby. */
const REFRESH_MS = 30_000;
/** After a refresh, wait this many times its duration. */
const IDLE_FACTOR = 20;
/** How often a small standby is compared with its backup. The first is sooner, or frequent restarts would prevent it. */
const SCRUB_MS = 3_600_000;
const FIRST_SCRUB_MS = 300_000;
/** How long a standby stays after this machine last could have taken over. */
const GRACE_MS = 60_000;

function isAwaited(ctx: BackupContext, set: DataSetId): boolean {
  const owner = ownerOf(ctx.peer.state(), set);
  return owner !== undefined && isInUse(ctx, { set, taskId: owner.task.id });
}

/** Returns a function that refreshes the standbys that are due. Work on a large one continues after it has returned. */
export function createStandbys(ctx: BackupContext, signal: AbortSignal): () => Promise<void> {
  const { peer, clock, reuse, log } = ctx;
  const idleUntil = new Map<DataSetId, number>();

  async function refresh(set: DataSetId, s: AbortSignal): Promise<void> {
    const backup = newestOf(ctx, set);
    const begun = clock.mono();
    const sizeBytes = backup?.sizeBytes ?? 0;
    const isNew = !isCloseTo(reuse.candidates.get(set)?.refreshed, sizeBytes);
    let refreshed: Refresh | undefined;
    try {
      await prefetchData(ctx, set, s, 'run', (progress) => reuse.building.set(set, { since: clock.mono(), progress }));
      // The time that its creation took says nothing about later refreshes.
      refreshed = { sizeBytes, ms: isNew ? 0 : clock.mono() - begun };
    } catch (error) {
      log.debug({ set, error: String(error) }, 'standby data is not available here now');
    }
    reuse.building.delete(set);
    const candidate = reuse.candidates.get(set);
    if (candidate !== undefined) candidate.refreshed = refreshed;
    const now = clock.mono();
    idleUntil.set(set, now + Math.max(REFRESH_MS, IDLE_FACTOR * (refreshed?.ms ?? now - begun)));
    if (refreshed === undefined || backup === undefined) return;
    const scrub = async (doneBytes: number) => {
      const scrubbed = partOfBackup(backup, doneBytes);
      await prefetchData({ ...ctx, scrubbed }, set, untilInterrupted(ctx.gate, s), 'scrub');
      return scrubbed;
    };
    if (isNew) reuse.scrubs.delete(set);
    const firstMs = isLarge(backup) ? 0 : FIRST_SCRUB_MS;
    const check: Check = { kind: 'standby', set, everyMs: SCRUB_MS, firstMs, retryMs: 0 };
    await stepIfDue(ctx, check, scrub);
    // The estimate of a failover needs the disk's speed, which any part measures.
    if (isNew && isLarge(backup) && !reuse.scrubs.has(set)) await scrub(0);
  }

  const refreshLogged = (set: DataSetId, s: AbortSignal): Promise<void> =>
    unlessPostponed(ctx.gate, { kind: 'standby', set, sizeBytes: newestOf(ctx, set)?.sizeBytes ?? 0 }, () =>
      refresh(set, s),
    ).catch((error: unknown) => log.debug({ set, error: String(error) }, 'scrub of a standby postponed'));

  /** The other maintenance, such as the repair of backups, must not wait for minutes. */
  function refreshInBackground(set: DataSetId): void {
    const cancel = new AbortController();
    const done = refreshLogged(set, AbortSignal.any([signal, cancel.signal])).then(() => {
      reuse.background = undefined;
    });
    reuse.background = { set, cancel, done };
  }

  return async () => {
    const { dataSets } = peer.state();
    for (const [set, { until }] of reuse.candidates) if (clock.mono() >= until) reuse.candidates.delete(set);
    for (const bySet of [idleUntil, reuse.valid, reuse.scrubs])
      for (const set of bySet.keys()) if (!dataSets.has(set)) bySet.delete(set);
    const sets = [...dataSets.keys()].filter((set) => couldTakeOver(ctx, set));
    for (const set of sets) {
      const refreshed = reuse.candidates.get(set)?.refreshed;
      reuse.candidates.set(set, { until: clock.mono() + GRACE_MS, refreshed });
    }
    const { background } = reuse;
    if (background !== undefined && !reuse.candidates.has(background.set) && !isAwaited(ctx, background.set))
      background.cancel.abort();
    // The longest overdue first, because large ones are refreshed one at a time.
    for (const set of sets.sort((a, b) => (idleUntil.get(a) ?? 0) - (idleUntil.get(b) ?? 0))) {
      signal.throwIfAborted();
      const isDue = clock.mono() >= (idleUntil.get(set) ?? 0) && reuse.background?.set !== set;
      if (!isDue || !isWithinLimit(ctx, set) || !couldTakeOver(ctx, set)) continue;
      if (!isLarge(newestOf(ctx, set))) await refreshLogged(set, signal);
      else if (reuse.background === undefined) refreshInBackground(set);
    }
  };
}

/** The size of a standby that can be deleted. It contains nothing unique, so this needs no current records. */
function dispensableSize(ctx: BackupContext, stamp: LocalStamp | undefined): DataSize | undefined {
  const { peer, reuse, clock } = ctx;
  // A recent check means that a move or a failover is about to use the data.
  if (stamp?.partial !== true || isInUse(ctx, stamp) || clock.mono() < (reuse.valid.get(stamp.set)?.until ?? 0))
    return undefined;
  const known = peer.state().dataSets.get(stamp.set);
  return (stamp.root === null ? undefined : backupOf(known, stamp.root)) ?? newestBackup(known);
}

/** Other work that holds the lock may be the one that waits for room. */
const isBusy = ({ locks, reuse }: BackupContext, set: DataSetId): boolean =>
  locks.isHeld(set) && reuse.background?.set !== set;

async function deleteStandby(ctx: BackupContext, set: DataSetId, signal: AbortSignal): Promise<boolean> {
  const { background } = ctx.reuse;
  if (background?.set === set) {
    background.cancel.abort();
    await background.done;
  }
  if (ctx.locks.isHeld(set)) return false;
  return await ctx.locks.run(set, signal, async () => {
    const stamp = await ctx.local.stamp(set);
    if (stamp === undefined || dispensableSize(ctx, stamp) === undefined) return false;
    ctx.log.warn({ set }, 'a standby is deleted to free disk space; a failover to this machine takes longer');
    await removeData(ctx, stamp);
    return true;
  });
}

/** The standbys that can give way, the largest first. */
export async function standbyItems(ctx: BackupContext): Promise<SpaceItem[]> {
  const items = (await ctx.local.stamps()).flatMap((stamp): SpaceItem[] => {
    const [{ set, parts }, size] = [stamp, dispensableSize(ctx, stamp)];
    if (size === undefined || isBusy(ctx, set)) return [];
    const release = (signal: AbortSignal): Promise<boolean> => deleteStandby(ctx, set, signal);
    return [{ kind: 'standby', id: set, bytes: allocatedFor(size), dirs: parts.map(({ path }) => path), release }];
  });
  return items.sort((a, b) => b.bytes - a.bytes);
}

/** Deletes the standbys whose space is no longer spare, before anything needs it. */
export async function freeStandbySpace(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  for (const stamp of ctx.disk === undefined ? [] : await ctx.local.stamps()) {
    const size = dispensableSize(ctx, stamp);
    if (size !== undefined && !(await hasRoom(ctx, stamp.parts, size, size)))
      await deleteStandby(ctx, stamp.set, signal);
  }
}

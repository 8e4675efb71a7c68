import type { BackupRecord, ChunkId, DataSetRecord } from '#model/backups.ts';
import type { WallMs } from '#model/ids.ts';
import { type InstantMark, NEAR_INSTANT_MS } from '#model/instants.ts';
import { LIMITS } from '#model/limits.ts';
import { TIER_NAMES, type TierName } from '#model/retention.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { formerlyHeld } from './undo-points.ts';
import { sparedBackups } from './backup-watch.ts';

// Which backups are kept. Every peer evaluates `retained` while it applies the log, so it reads no clock and no time zone, and a
// change of its result needs a new records version.

export type Retention = Pick<BackupPolicy, 'keep' | 'tiers'>;

const DAY_MS = 86_400_000;
const PERIOD_MS: Record<TierName, number> = { minutely: 60_000, hourly: 3_600_000, daily: DAY_MS, weekly: 7 * DAY_MS };
/** 1970-01-01 was a Thursday; weeks start on Monday. */
const FIRST_MONDAY_MS = 4 * DAY_MS;

export const periodOf =
  (name: TierName) =>
  (at: number): number =>
    Math.floor((at - FIRST_MONDAY_MS) / PERIOD_MS[name]);

/** The backups that a policy keeps, oldest first like `backups`. Pinned, held and `needed` ones are kept in addition, and the newest always is. */
export function retained(
  backups: readonly BackupRecord[],
  { keep, tiers }: Retention,
  needed: readonly ChunkId[] = [],
): BackupRecord[] {
  const automatic = backups.filter((backup) => !backup.pinned);
  const instants = keptInstants(marksOf(backups), tiers);
  const common = backups.filter((backup) => backup.instants?.some((mark) => instants.has(mark)));
  const kept = new Set([...automatic.slice(-keep), ...common]);
  if (tiers !== undefined)
    for (const name of TIER_NAMES) {
      const periodAt = periodOf(name);
      for (const last of tier(automatic, periodAt, tiers[name])) {
        // The backup of a common instant from shortly before takes its place.
        const takesPlace = ({ at, pinned }: BackupRecord): boolean =>
          !pinned && at < last.at && last.at - at <= NEAR_INSTANT_MS && periodAt(at) === periodAt(last.at);
        if (!common.some(takesPlace)) kept.add(last);
      }
    }
  return backups.filter((backup) => backup.pinned || backup.held || kept.has(backup) || needed.includes(backup.root));
}

const marksOf = (backups: readonly BackupRecord[]): InstantMark[] =>
  backups.flatMap(({ instants = [] }) => instants).sort((a, b) => a.index - b.index);

/** The last instant, and those of the tiers. The members of a stack have the same marks, so with equal tiers they keep the same. */
const keptInstants = (marks: readonly InstantMark[], tiers: Retention['tiers']): Set<InstantMark> =>
  new Set([
    ...marks.slice(-1),
    ...TIER_NAMES.flatMap((name) => (tiers ? tier(marks, periodOf(name), tiers[name]) : [])),
  ]);

export function withInstants(backup: BackupRecord, isKept: (mark: InstantMark) => boolean): BackupRecord {
  if (backup.instants?.every(isKept) ?? true) return backup;
  const { instants: all = [], ...rest } = backup;
  const instants = all.filter(isKept);
  return { ...rest, ...(instants.length > 0 && { instants }) };
}

/** Bounds the marks, of which the backup of idle data would otherwise collect one for every instant. */
export function withoutExpiredInstants(set: DataSetRecord, { keep, tiers }: Retention): DataSetRecord {
  const { backups } = set;
  const marks = marksOf(backups);
  const manual = marksOf(backups.filter(({ pinned }) => pinned)).filter(({ isManual }) => isManual);
  const kept = new Set([...keptInstants(marks, tiers), ...marks.slice(-keep), ...manual.slice(-LIMITS.backupsPerSet)]);
  return { ...set, backups: backups.map((backup) => withInstants(backup, (mark) => kept.has(mark))) };
}

/**
 * The last backup of each of the `count` most recent periods that have one, and the oldest backup while there are fewer periods.
 * Periods are ranked in commit order, so a wrong clock neither expires the history nor occupies a tier for ever.
 */
export function tier<T extends { readonly at: number }>(
  backups: readonly T[],
  periodAt: (at: number) => number,
  count: number,
): T[] {
  const lastOf = new Map<number, T>();
  for (const backup of backups.toReversed()) {
    const period = periodAt(backup.at);
    const known = lastOf.get(period);
    if (known === undefined ? lastOf.size < count : backup.at > known.at) lastOf.set(period, backup);
  }
  return [...lastOf.values(), ...(lastOf.size < count ? backups.slice(0, 1) : [])];
}

/**
 * Applies the policy. The backup from before a loss that may yet add up stays in any case. So do the floors of a tiered history, because thinning may
 * remove the backups that the tiers keep in their place.
 */
export function withRetention(set: DataSetRecord, policy: Retention, needed: readonly ChunkId[]): DataSetRecord {
  const { thinned: _thinned, ...rest } = set;
  const { rewrite = [], slow = [], decline = [] } = set.watch ?? {};
  const spared = policy.tiers === undefined ? [rewrite, slow, decline].flat() : sparedBackups(set.watch);
  const backups = retained(set.backups, policy, [...needed, ...spared.map(({ root }) => root)]);
  // A stopping task's last backup comes without its tiers, and must not clear the record of thinning.
  if (policy.tiers === undefined) return { ...set, backups };
  const times = thinnedTimes(set, policy);
  return { ...rest, backups, ...(times.length > 0 && { thinned: { tiers: policy.tiers, times } }) };
}

/** The times of the backups that the policy would keep if thinning had not removed them. None once its tiers have changed. */
export function thinnedTimes({ thinned, backups }: DataSetRecord, policy: Retention | undefined): WallMs[] {
  const tiers = policy?.tiers;
  if (!thinned || !tiers || TIER_NAMES.some((name) => tiers[name] !== thinned.tiers[name])) return [];
  const removed = thinned.times.map((at) => ({ at }));
  const all = [...removed, ...backups.filter(({ pinned }) => !pinned)].sort((a, b) => a.at - b.at);
  const kept = new Set(TIER_NAMES.flatMap((name) => tier(all, periodOf(name), tiers[name])));
  return removed.filter((one) => kept.has(one)).map(({ at }) => at);
}

/**
 * Backups that may be removed to free space: those that only a tier keeps, and that are not from before a large loss of old data.
 * Oldest first.
 */
export function thinnable(set: DataSetRecord, policy: Retention | undefined, now: number): BackupRecord[] {
  if (policy?.tiers === undefined) return [];
  const spared = sparedBackups(set.watch).filter(({ until }) => until > now);
  const mayBeHeldAgain = formerlyHeld(set);
  return set.backups
    .filter((backup) => !backup.pinned)
    .slice(0, -policy.keep)
    .filter(
      (backup) =>
        !backup.held && !mayBeHeldAgain.includes(backup.root) && !spared.some(({ root }) => root === backup.root),
    );
}

/**
 * Every second candidate, so that the history gets coarser before it gets shorter. The oldest is removed last. The backup of a common
 * instant stays in place of a neighbour that belongs to none, so the members of a stack lose the same instants.
 */
export const everySecond = (candidates: readonly BackupRecord[]): BackupRecord[] =>
  candidates.flatMap((backup, i) => {
    if (i % 2 === 0) return candidates.length === 1 ? backup : [];
    const next = candidates[i + 1];
    return backup.instants && next !== undefined && !next.instants ? next : backup;
  });

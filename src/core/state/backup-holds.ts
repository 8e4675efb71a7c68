import { BACKUP_CHECKS_VERSION, type Hold, MAX_HELD } from '#model/backup-checks.ts';
import type { BackupRecord, ChunkId, DataSetRecord } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { LOSSES_VERSION, REWRITES_VERSION } from '#model/rewrites.ts';
import { shrinkage } from './backup-drops.ts';
import { watched } from './backup-losses.ts';
import { holdIfRewritten, holdIfShrunk } from './backup-losses-v14.ts';
import { watchFor, watchOf } from './backup-watch.ts';
import { addEvent } from './change.ts';
import type { Change } from './types.ts';

// A held backup is exempt from retention and thinning until its files are back or an operator releases it. Every peer evaluates these
// functions while it applies the log, so a change of their results needs a new records version.

/** Holds a backup, unless MAX_HELD are held already: an earlier hold is never given up for a later one. Rewrites count apart. */
export function withHold(set: DataSetRecord, root: BackupRecord['root'], held: Hold): DataSetRecord {
  if (set.backups.filter((backup) => backup.held && backup.held.cause !== 'rewritten').length >= MAX_HELD) return set;
  return { ...set, backups: set.backups.map((b) => (b.root === root && !b.held ? { ...b, held } : b)) };
}

export function withoutHold<T extends BackupRecord>(backup: T): T {
  const { held: _held, ...rest } = backup;
  return rest as T;
}

/** Ends the episodes, because the owner has replaced the data. Returns `set` if it has no watch. */
export function afterRestore(set: DataSetRecord): DataSetRecord {
  if (set.watch === undefined) return set;
  const { streamed: _streamed, ...rest } = set;
  return { ...rest, watch: { ...watchOf(set.watch, () => false), floors: set.watch.floors } };
}

/** Ends all holds, and with them the episodes and floors, because the owner has accepted the data. */
export function afterRelease({ heldOffsite: _heldOffsite, watch, ...set }: DataSetRecord): DataSetRecord {
  const backups = set.backups.map(withoutHold);
  return { ...set, backups, ...(watch && { watch: watchOf(watch, () => false) }) };
}

/** The times up to which exports are from before a loss, also one that is not certain yet. */
export function goodTimesOf({ backups, heldOffsite, watch }: DataSetRecord): number[] {
  const losses = [...backups.map(({ held }) => held), heldOffsite, watch?.rewrite, watch?.slow];
  return [...new Set(losses.flatMap((one) => one?.goodAt ?? []))];
}

export const isHeldForLoss = ({ held }: BackupRecord): boolean => held !== undefined && held.cause !== 'mismatch';

/** Reports a loss, and holds the backup from before it. Each of the two alerts may have MAX_HELD backups. */
function withLossReported(change: Change, set: DataSetRecord, root: ChunkId, held: Hold): DataSetRecord {
  const isRewrite = held.cause === 'rewritten';
  const isFull =
    set.backups.filter((one) => one.held && (one.held.cause === 'rewritten') === isRewrite).length >= MAX_HELD;
  const outcome = isFull ? `is not held, because ${MAX_HELD} are already` : 'is held';
  const type = isRewrite ? 'backup.rewritten' : 'backup.shrunk';
  addEvent(change, type, set.id, `${set.id}: backup ${root} ${outcome}: ${held.reason}`);
  return isFull ? set : { ...set, backups: set.backups.map((one) => (one.root === root ? { ...one, held } : one)) };
}

export interface NewBackup {
  /** The newest backup so far. */
  readonly former: BackupRecord | undefined;
  readonly next: BackupRecord;
  /** The time between backups. */
  readonly everyMs: number;
}

/** Updates the holds and the watch of a set that is about to get a new newest backup. `set` does not list that backup. */
export function withLossHolds(change: Change, set: DataSetRecord, { former, next, everyMs }: NewBackup): DataSetRecord {
  if (next.chosen) return afterRestore(set);
  if (former === undefined || former.root !== next.parent) return set;
  if (logHasReached(change.state, LOSSES_VERSION)) {
    const { lowMark, drop = '' } = shrinkage(set, former, next) ?? {};
    const isReported = (root: ChunkId): boolean => set.backups.some((one) => one.root === root && isHeldForLoss(one));
    const { watch, losses } = watched(watchFor(set), { former, next, everyMs, drop }, isReported);
    const advanced: DataSetRecord = { ...set, watch, ...(lowMark && { lowMark }) };
    return losses.reduce((all, { root, ...held }) => withLossReported(change, all, root, held), advanced);
  }
  if (!logHasReached(change.state, BACKUP_CHECKS_VERSION)) return set;
  const checked = holdIfShrunk(change, set, former, next);
  if (!logHasReached(change.state, REWRITES_VERSION)) return checked;
  return holdIfRewritten(change, checked, { former, next, everyMs });
}

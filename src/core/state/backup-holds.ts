import { BACKUP_CHECKS_VERSION, type Hold, MAX_HELD } from '#model/backup-checks.ts';
import type { BackupRecord, DataSetRecord, DataSize } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { type Episode, REWRITES_VERSION, type Watch } from '#model/rewrites.ts';
import { newWatch, type Step, watched, watchOf } from './backup-rewrites.ts';
import { addEvent } from './change.ts';
import type { Change } from './types.ts';

// A held backup is exempt from retention and thinning until an operator releases it. Every peer evaluates these functions while it
// applies the log, so a change of their results needs a new records version.

/** A measure is "far below" another if it is less than 1/FACTOR of it and at least MIN_LOSS smaller. */
const FACTOR = 4;
const MIN_LOSS: DataSize = { files: 8, sizeBytes: 1024 * 1024 };
/** Longer than a week, so that a weekly cleanup stays expected. */
const LOW_MARK_MS = 8 * 86_400_000;
const MEASURES = ['files', 'sizeBytes'] as const;

/** Excludes process memory, which only some backups of a task contain. */
const sizeOf = ({ files, sizeBytes, memory }: BackupRecord): DataSize => ({
  files: Math.max(0, files - (memory?.files ?? 0)),
  sizeBytes: Math.max(0, sizeBytes - (memory?.sizeBytes ?? 0)),
});

function isFarBelow(now: DataSize, before: DataSize, measure: keyof DataSize): boolean {
  if (measure === 'files' && now.files === 0) return before.files > 0;
  // The backup of a process task with empty volumes still contains the links to them, so it has files but no bytes.
  if (measure === 'files' && now.sizeBytes === 0 && before.sizeBytes > 0 && now.files < before.files) return true;
  return now[measure] * FACTOR < before[measure] && before[measure] - now[measure] >= MIN_LOSS[measure];
}

/**
 * Undefined unless `next` is far smaller than `former`. A queue or a log shrinks regularly, so `lowMark` records how
 * small the data has recently been. `reason` is empty for a drop that does not end far below that mark.
 */
function shrinkage(
  { lowMark }: DataSetRecord,
  former: BackupRecord,
  next: BackupRecord,
): { readonly lowMark: NonNullable<DataSetRecord['lowMark']>; readonly reason: string } | undefined {
  const [before, now] = [sizeOf(former), sizeOf(next)];
  const dropped = MEASURES.filter((measure) => isFarBelow(now, before, measure));
  if (dropped.length === 0) return undefined;
  const known = lowMark !== undefined && Math.abs(next.at - lowMark.at) < LOW_MARK_MS ? lowMark : undefined;
  const isExpected = known !== undefined && !dropped.some((measure) => isFarBelow(now, known, measure));
  const lowest = (measure: keyof DataSize): number => Math.min(now[measure], known?.[measure] ?? now[measure]);
  const describe = ({ files, sizeBytes }: DataSize): string =>
    `${files} file${files === 1 ? '' : 's'} (${sizeBytes} bytes)`;
  return {
    lowMark: { files: lowest('files'), sizeBytes: lowest('sizeBytes'), at: next.at },
    reason: isExpected ? '' : `the next backup shrank from ${describe(before)} to ${describe(now)}`,
  };
}

/** Holds a backup, unless MAX_HELD are held already: an earlier hold is never given up for a later one. Rewrites count apart. */
export function withHold(set: DataSetRecord, root: BackupRecord['root'], held: Hold): DataSetRecord {
  if (set.backups.filter((backup) => backup.held && backup.held.cause !== 'rewritten').length >= MAX_HELD) return set;
  return { ...set, backups: set.backups.map((b) => (b.root === root && !b.held ? { ...b, held } : b)) };
}

export function withoutHold<T extends BackupRecord>(backup: T): T {
  const { held: _held, ...rest } = backup;
  return rest as T;
}

/** The set's watch, without what refers to backups that were removed. */
export const watchFor = ({ watch, backups }: DataSetRecord): Watch =>
  watchOf(watch ?? newWatch(backups[0]?.at ?? 0), (root) => backups.some((backup) => backup.root === root));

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

/** The times up to which exports are from before a rewrite, also one that is not certain yet. */
export const goodTimesOf = ({ backups, heldOffsite, watch }: DataSetRecord): number[] =>
  [...backups.map(({ held }) => held), heldOffsite, watch?.rewrite].flatMap((one) => one?.goodAt ?? []);

export const rewriteHold = ({ lostFiles, files, goodAt }: Episode): Hold => ({
  cause: 'rewritten',
  reason: `at least ${Math.min(lostFiles, files)} of its ${files} files were overwritten or replaced after they had long been unchanged`,
  goodAt,
});

/** Advances the set's watch by one backup, and holds the backup from before a mass rewrite. */
function holdIfRewritten(change: Change, set: DataSetRecord, step: Step): DataSetRecord {
  const holdOf = (root: string): Hold | undefined => set.backups.find((one) => one.root === root)?.held;
  const { watch, alarm } = watched(watchFor(set), step, (root) => holdOf(root)?.goodAt !== undefined);
  if (alarm === undefined) return { ...set, watch };
  const { root, goodAt } = alarm;
  const before = holdOf(root);
  const marked = (held: Hold): DataSetRecord => ({
    ...set,
    watch,
    backups: set.backups.map((one) => (one.root === root ? { ...one, held } : one)),
  });
  // A drop in size has been reported already.
  if (before?.cause === 'shrunk') return marked({ ...before, goodAt });
  const hold = rewriteHold(alarm);
  const isFull = set.backups.filter(({ held }) => held?.cause === 'rewritten').length >= MAX_HELD;
  const outcome = isFull ? `is not held, because ${MAX_HELD} are already` : 'is held';
  addEvent(change, 'backup.rewritten', set.id, `${set.id}: backup ${root} ${outcome}: ${hold.reason}`);
  return isFull ? { ...set, watch } : marked(hold);
}

function holdIfShrunk(change: Change, set: DataSetRecord, former: BackupRecord, next: BackupRecord): DataSetRecord {
  const shrunk = shrinkage(set, former, next);
  if (shrunk === undefined) return set;
  const { lowMark, reason } = shrunk;
  if (reason === '') return { ...set, lowMark };
  const held = withHold(set, former.root, { cause: 'shrunk', reason });
  const outcome = held === set ? `is not held, because ${MAX_HELD} are already` : 'is held';
  addEvent(change, 'backup.shrunk', set.id, `${set.id}: backup ${former.root} ${outcome}: ${reason}`);
  return { ...held, lowMark };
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
  if (!clusterSupports(change.state, BACKUP_CHECKS_VERSION)) return set;
  const checked = holdIfShrunk(change, set, former, next);
  if (!clusterSupports(change.state, REWRITES_VERSION)) return checked;
  return holdIfRewritten(change, checked, { former, next, everyMs });
}

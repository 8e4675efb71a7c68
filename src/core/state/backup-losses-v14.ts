import { type Hold, MAX_HELD } from '#model/backup-checks.ts';
import type { BackupRecord, ChunkId, DataSetRecord, DataSize } from '#model/backups.ts';
import { type Episode, MAX_FLOORS, type Watch } from '#model/rewrites.ts';
import { shrinkage } from './backup-drops.ts';
import {
  ALLOWANCE_PER_DAY,
  criteriaOf,
  FLOOR_MS,
  ifOpen,
  isImport,
  isTooSmall,
  LARGE_SHARE,
  MIN_LOSS,
  type Step,
  shareAt,
  unusualLoss,
  usualAfter,
  WHOLE,
  watchFor,
  withTurnover,
} from './backup-watch.ts';
import { addEvent } from './change.ts';
import type { Change } from './types.ts';

// The rules for losses up to records version 14, which the log of that time must replay with. `backup-losses.ts` has the present ones.

function extended(
  before: Episode | undefined,
  { former, next, goodAt = next.at - 1 }: Step,
  lost: DataSize | undefined,
  settledBefore: number,
): Episode | undefined {
  const open = ifOpen(before, next.at);
  if (lost === undefined || lost.files === 0) return open;
  const { root, files, sizeBytes } = open ?? former;
  const part = Math.max(lost.files / Math.max(1, files), lost.sizeBytes / Math.max(1, sizeBytes));
  return {
    root,
    files,
    sizeBytes,
    beganAt: open?.beganAt ?? next.at,
    at: next.at,
    goodAt: open?.goodAt ?? Math.max(0, Math.floor(goodAt)),
    settledBefore,
    share: Math.min(WHOLE, (open ? shareAt(open, next.at) : 0) + Math.ceil(part * WHOLE)),
    lostFiles: (open?.lostFiles ?? 0) + lost.files,
  };
}

/** An episode that has been reported goes on while the change does, and ends a day later. */
const reported = (episode: Episode): Episode => ({ ...episode, share: Math.min(episode.share, ALLOWANCE_PER_DAY) });

function withLoss(watch: Watch, loss: Episode | undefined, now: number): Pick<Watch, 'loss' | 'floors'> {
  const floors = watch.floors.filter(({ until }) => until > now);
  if (loss === undefined || isTooSmall(loss)) return { floors };
  const others = floors.filter(({ root }) => root !== loss.root);
  if (others.length === floors.length && loss.share < LARGE_SHARE) return { floors, loss };
  // An earlier floor is never given up for a later one.
  const all = [...others, { root: loss.root, until: Math.floor(loss.at + FLOOR_MS) }];
  return { floors: all.slice(0, MAX_FLOORS), loss: reported(loss) };
}

/** The watch after one more backup, and the episode if it has just become a mass rewrite. `isReported` tests an episode's root. */
export function watchedBefore15(
  watch: Watch,
  step: Step,
  isReported: (root: ChunkId) => boolean,
): { readonly watch: Watch; readonly alarm?: Episode } {
  const { next } = step;
  const { settledBefore } = criteriaOf(watch, next.at, step.everyMs);
  const { rewritten, lost } = unusualLoss(watch, step, settledBefore);
  const rewrite = extended(watch.rewrite, step, rewritten, settledBefore);
  const rest: Watch = {
    ...usualAfter(watch, step, lost !== undefined),
    ...withLoss(watch, extended(watch.loss, step, lost, settledBefore), next.at),
  };
  if (rewrite === undefined || rewrite.files < MIN_LOSS.files) return { watch: rest };
  if (isReported(rewrite.root)) return { watch: { ...rest, rewrite: reported(rewrite) } };
  if (rewrite.share >= LARGE_SHARE && rewrite.lostFiles >= MIN_LOSS.files)
    return { watch: { ...rest, rewrite: reported(rewrite) }, alarm: rewrite };
  // The episode's `settledBefore` would leave out all of the imported files.
  if (isImport(step) && !rewritten?.files) return { watch: rest };
  return { watch: { ...rest, ...withTurnover(watch, rewrite) } };
}

export const rewriteHold = ({ lostFiles, files, goodAt }: Episode): Hold => ({
  cause: 'rewritten',
  reason: `at least ${Math.min(lostFiles, files)} of its ${files} files were overwritten or replaced after they had long been unchanged`,
  goodAt,
});

/** Advances the set's watch by one backup, and holds the backup from before a mass rewrite. */
export function holdIfRewritten(change: Change, set: DataSetRecord, step: Step): DataSetRecord {
  const holdOf = (root: string): Hold | undefined => set.backups.find((one) => one.root === root)?.held;
  const { watch, alarm } = watchedBefore15(watchFor(set), step, (root) => holdOf(root)?.goodAt !== undefined);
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

export function holdIfShrunk(
  change: Change,
  set: DataSetRecord,
  former: BackupRecord,
  next: BackupRecord,
): DataSetRecord {
  const shrunk = shrinkage(set, former, next);
  if (shrunk === undefined) return set;
  const { lowMark, drop } = shrunk;
  if (drop === '') return { ...set, lowMark };
  const reason = `the next backup shrank ${drop}`;
  const isFull = set.backups.filter(({ held }) => held && held.cause !== 'rewritten').length >= MAX_HELD;
  const held: Hold = { cause: 'shrunk', reason };
  const backups = set.backups.map((one) => (one.root === former.root && !one.held && !isFull ? { ...one, held } : one));
  const outcome = isFull ? `is not held, because ${MAX_HELD} are already` : 'is held';
  addEvent(change, 'backup.shrunk', set.id, `${set.id}: backup ${former.root} ${outcome}: ${reason}`);
  return { ...set, backups, lowMark };
}

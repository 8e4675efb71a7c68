import type { Hold } from '#model/backup-checks.ts';
import type { ChunkId, DataLoss, DataSize } from '#model/backups.ts';
import { type Episode, MAX_FLOORS, type Watch } from '#model/rewrites.ts';
import {
  ALLOWANCE_PER_DAY,
  criteriaOf,
  DAY_MS,
  FLOOR_MS,
  ifOpen,
  isImport,
  isTooSmall,
  LARGE_SHARE,
  MIN_LOSS,
  SLOW_ALLOWANCE_PER_DAY,
  type Step,
  shareAt,
  unusualLoss,
  usualAfter,
  WHOLE,
  withTurnover,
} from './backup-watch.ts';

// Notices a large loss of files, at once or over many backups, and names the last backup from before it. Each backup reports what it
// lost of the settled files. An episode adds that up as a cumulative sum with an allowance (CUSUM: Page 1954), and starts from the
// backup at which the sum last left zero. Two episodes run side by side: the slow one notices more, and the fast one starts later.
// Every peer evaluates these functions while it applies the log, so a change of their results needs a new records version.

/** Losses with no longer pause between them, or three intervals if that is more, belong together. */
const PAUSE_MS = 10 * 60_000;
/** Files of this age are not busy, however short the history is. */
const CERTAINLY_OLD_MS = 14 * DAY_MS;
/** Fewer files than MIN_LOSS and than this part of all are ordinary edits. */
const FEW_PART = 1 / 20;
/** New files make up for lost ones at up to this many times the rate of a steady turnover, and for this share in one backup at most. */
const TURNOVER = { factor: 2, maxShare: WHOLE / 5 } as const;

interface Pace {
  readonly allowancePerDay: number;
  /** A reported episode goes on while the loss does, and ends this many days later. */
  readonly reportedDays: number;
  /** Whether overwriting can be turnover too, as removing always can. */
  readonly excusesRewrites: boolean;
}
const FAST: Pace = { allowancePerDay: ALLOWANCE_PER_DAY, reportedDays: 1, excusesRewrites: false };
const SLOW: Pace = { allowancePerDay: SLOW_ALLOWANCE_PER_DAY, reportedDays: 7, excusesRewrites: true };

/** The last backup from before a loss. */
type Start = Pick<Episode, 'root' | 'files' | 'sizeBytes' | 'goodAt'>;
export type Loss = Hold & { readonly root: ChunkId };

/** What a backup has lost beyond the usual. */
interface Counted {
  readonly rewritten: DataSize;
  readonly removed: DataSize;
  readonly modifiedAt: number;
  readonly settledBefore: number;
}

const NOTHING: DataSize = { files: 0, sizeBytes: 0 };
const pauseOf = ({ everyMs }: Step): number => Math.ceil(Math.max(PAUSE_MS, 3 * everyMs));
const isFew = (lostFiles: number, files: number): boolean => lostFiles < Math.min(MIN_LOSS.files, files * FEW_PART);
const filesOf = ({ rewritten, removed }: Counted): number => rewritten.files + removed.files;

const shareOf = (part: DataSize, all: DataSize): number =>
  Math.ceil(WHOLE * Math.max(part.files / Math.max(1, all.files), part.sizeBytes / Math.max(1, all.sizeBytes)));

function countedOf(watch: Watch, step: Step): Counted {
  const { former, next } = step;
  const { settledBefore } = criteriaOf(watch, next.at, step.everyMs);
  const modifiedAt = next.loss?.modifiedAt ?? settledBefore;
  const isCertain = next.loss?.modifiedAt !== undefined && former.at - modifiedAt >= CERTAINLY_OLD_MS;
  const unusual: Partial<DataLoss> = isCertain ? next.loss : unusualLoss(watch, step, settledBefore);
  const removedFiles = (unusual.lost?.files ?? 0) - (next.loss?.rewritten.files ?? 0);
  const removed = removedFiles > 0 ? { files: removedFiles, sizeBytes: next.loss?.removedBytes ?? 0 } : NOTHING;
  return { rewritten: unusual.rewritten ?? NOTHING, removed, modifiedAt, settledBefore };
}

function withLoss(
  pace: Pace,
  open: Episode | undefined,
  start: Start,
  { former, next }: Step,
  counted: Counted,
): Episode {
  const { root, files, sizeBytes, goodAt } = open ?? start;
  const all = { files: Math.max(files, former.files), sizeBytes: Math.max(sizeBytes, former.sizeBytes) };
  const rewritten = shareOf(counted.rewritten, all);
  const removed = shareOf(counted.removed, all);
  const before = open ? shareAt(open, next.at, pace.allowancePerDay) : 0;
  const share = Math.min(WHOLE, before + rewritten + removed);
  const excusable = Math.min(before, open?.turnover?.share ?? 0) + removed + (pace.excusesRewrites ? rewritten : 0);
  return {
    root,
    files,
    sizeBytes,
    goodAt,
    beganAt: open?.beganAt ?? next.at,
    at: next.at,
    settledBefore: pace === SLOW ? (open ?? counted).settledBefore : counted.settledBefore,
    share,
    lostFiles: (open?.lostFiles ?? 0) + filesOf(counted),
    removedFiles: (open?.removedFiles ?? 0) + counted.removed.files,
    turnover: { share: Math.min(share, excusable), modifiedAt: counted.modifiedAt },
  };
}

/**
 * Recordings, caches and rotated dumps replace all of their files once in a file's lifetime (Little's law). So new files make up for
 * lost ones at about that rate, but not for what the data has shrunk by.
 */
function lessTurnover(episode: Episode, { former, next }: Step): Episode {
  const { turnover, files, sizeBytes } = episode;
  if (turnover === undefined) return episode;
  const lifetimeMs = Math.max(1, next.at - turnover.modifiedAt);
  const steady = Math.floor((TURNOVER.factor * WHOLE * (next.at - former.at)) / lifetimeMs);
  const shrunk = shareOf({ files: files - next.files, sizeBytes: sizeBytes - next.sizeBytes }, episode);
  const excused = Math.max(0, Math.min(steady, TURNOVER.maxShare, turnover.share - Math.max(0, shrunk)));
  return { ...episode, share: episode.share - excused, turnover: { ...turnover, share: turnover.share - excused } };
}

function advanced(
  pace: Pace,
  before: Episode | undefined,
  start: Start,
  step: Step,
  counted: Counted,
): Episode | undefined {
  const open = ifOpen(before, step.next.at, pace.allowancePerDay);
  const episode = filesOf(counted) > 0 ? withLoss(pace, open, start, step, counted) : open;
  // The episode would not count the imported files, and its start lacks them.
  if (episode === undefined || (isImport(step) && filesOf(counted) === 0)) return undefined;
  return ifOpen(lessTurnover(episode, step), step.next.at, pace.allowancePerDay);
}

function reported({ allowancePerDay, reportedDays }: Pace, { turnover: _turnover, ...episode }: Episode): Episode {
  return { ...episode, share: Math.min(episode.share, reportedDays * allowancePerDay) };
}

const isLarge = ({ share, lostFiles, files }: Episode): boolean =>
  share >= LARGE_SHARE && Math.min(lostFiles, files) >= MIN_LOSS.files;

function lossOf({ root, files, lostFiles, removedFiles = 0, goodAt, settledBefore }: Episode): Loss {
  const isRemoval = 2 * removedFiles > lostFiles;
  const how = isRemoval ? 'deleted' : 'overwritten or replaced';
  const reason = `at least ${Math.min(lostFiles, files)} of its ${files} files were ${how} after they had long been unchanged`;
  return { root, cause: isRemoval ? 'shrunk' : 'rewritten', reason, goodAt, settledBefore };
}

/** Young files open no episode, but may be the first that a deletion reaches. So a loss starts where the number of files began to fall. */
function startOf({ decline }: Watch, { former, next, goodAt = next.at - 1 }: Step): Start {
  const start = decline !== undefined && next.at <= decline.until ? decline : { ...former, goodAt };
  return {
    root: start.root,
    files: start.files,
    sizeBytes: start.sizeBytes,
    goodAt: Math.max(0, Math.floor(start.goodAt)),
  };
}

function declineAfter({ decline }: Watch, start: Start, step: Step): Watch['decline'] {
  const { former, next } = step;
  if (next.files > former.files || start.files < MIN_LOSS.files) return undefined;
  if (next.files + (next.loss?.transient?.files ?? 0) < former.files)
    return { ...start, until: Math.floor(next.at) + pauseOf(step) };
  return decline?.root === start.root ? decline : undefined;
}

/** The loss of many bytes in a few files is ordinary for a database, and is not reported. Thinning spares the backup from before it. */
function floorsAfter(watch: Watch, { former, next }: Step, counted: Counted): Watch['floors'] {
  const floors = watch.floors.filter(({ until }) => until > next.at);
  const lostBytes = filesOf(counted) > 0 ? (next.loss?.lost.sizeBytes ?? 0) : 0;
  const isFloor = filesOf(counted) < MIN_LOSS.files && lostBytes * WHOLE >= former.sizeBytes * LARGE_SHARE;
  if (!isFloor || lostBytes === 0 || isTooSmall(former)) return floors;
  // An earlier floor is never given up for a later one.
  return [...floors, { root: former.root, until: Math.floor(next.at + FLOOR_MS) }].slice(0, MAX_FLOORS);
}

/**
 * The watch after one more backup, and the losses that have just become large. `drop` has the sizes of a sudden drop, if there was
 * one. `isReported` tests the backup from before a loss.
 */
export function watched(
  watch: Watch,
  step: Step & { readonly drop?: string },
  isReported: (root: ChunkId) => boolean,
): { readonly watch: Watch; readonly losses: readonly Loss[] } {
  const { former, next, drop = '' } = step;
  const counted = countedOf(watch, step);
  const start = startOf(watch, step);
  const isPaused = ({ at }: Episode): boolean => next.at - at > pauseOf(step);
  // A few edits of some time ago are no part of a mass change, and the backup from before them lacks all writes since.
  const isMass = drop !== '' || filesOf(counted) >= MIN_LOSS.files;
  const earlier = ifOpen(watch.rewrite, next.at);
  const going = earlier && isMass && isPaused(earlier) && isFew(earlier.lostFiles, earlier.files) ? undefined : earlier;
  let fast = advanced(FAST, going, start, step, counted);
  let slow = advanced(SLOW, watch.slow, going ?? start, step, counted);
  if (fast && fast.files < MIN_LOSS.files) fast = undefined;
  if (slow && slow.files < MIN_LOSS.files) slow = undefined;

  const losses: Loss[] = [];
  const isKnown = (root: ChunkId): boolean => isReported(root) || losses.some((one) => one.root === root);
  if (drop !== '') {
    const hasLeftLittle = (episode: Episode | undefined): boolean =>
      episode !== undefined && former.files * WHOLE <= episode.files * (WHOLE - LARGE_SHARE);
    const { root, goodAt } = (going && !isPaused(going) ? going : [fast, slow].find(hasLeftLittle)) ?? start;
    const reason = `${root === former.root ? 'the next' : 'a later'} backup shrank ${drop}`;
    if (!isKnown(root)) losses.push({ root, cause: 'shrunk', reason, goodAt, settledBefore: counted.settledBefore });
  }
  if (fast && isLarge(fast) && !isKnown(fast.root)) losses.push(lossOf(fast));
  // Unless the slow episode had lost much before the fast one began, they are the same loss.
  if (fast && isKnown(fast.root) && (!slow || isFew(slow.lostFiles - fast.lostFiles, slow.files))) slow = fast;
  if (slow && isLarge(slow) && !isKnown(slow.root)) losses.push(lossOf(slow));
  if (slow && isKnown(slow.root)) slow = reported(SLOW, slow);

  const decline = declineAfter(watch, start, step);
  return {
    losses,
    watch: {
      ...usualAfter(watch, step, filesOf(counted) >= (next.loss?.lost.files ?? 0)),
      floors: floorsAfter(watch, step, counted),
      ...(fast && (isKnown(fast.root) ? { rewrite: reported(FAST, fast) } : withTurnover(watch, fast))),
      ...(slow && { slow }),
      ...(decline && { decline }),
    },
  };
}

import type { BackupRecord, ChunkId, DataLoss, DataSetRecord, DataSize } from '#model/backups.ts';
import type { Episode, Streamed, Watch } from '#model/rewrites.ts';

// What a data set's watch knows: which files are *settled*, that is, have been unchanged for long, how much change is usual, and which
// backups are from before a loss. `backup-losses.ts` adds up the losses. Every peer evaluates these functions while it applies the log,
// so a change of their results needs a new records version.

export const DAY_MS = 86_400_000;
/** Shares are in millionths. */
export const WHOLE = 1_000_000;
export const LARGE_SHARE = WHOLE / 4;
/** The share that may be lost each day without adding up, in the episodes `rewrite` and `slow`. */
export const ALLOWANCE_PER_DAY = WHOLE / 10;
export const SLOW_ALLOWANCE_PER_DAY = WHOLE / 100;
/** Fewer files, and for a floor also fewer bytes, are never a mass change. */
export const MIN_LOSS: DataSize = { files: 10, sizeBytes: 1024 * 1024 };
export const FLOOR_MS = 7 * DAY_MS;
/** Thinning spares the start of an episode this many times as long as the episode has left, because backups may be failing. */
const SPARED_FACTOR = 7;

const SETTLED_MS = 3 * DAY_MS;
/** In a short history, files are settled after this part of it, but not before MIN_SETTLED_MS and three intervals. */
const SETTLED_PART = 5 / 6;
const MIN_SETTLED_MS = 30_000;
/** Data whose files and bytes multiply by this in one backup is new, and so is its history. */
const IMPORT_FACTOR = 4;
const CHURN_DECAY = 0.9;
/** An episode of this share that outlasts the history before it by this factor is the data's normal turnover, as in a cache. */
const TURNOVER = { share: WHOLE / 20, factor: 10 } as const;

export interface Step {
  readonly former: Streamed;
  readonly next: Streamed & Pick<BackupRecord, 'loss'>;
  /** The time between backups. */
  readonly everyMs: number;
  /** Exports up to this time have `former` or older data. The default is just before `next`. */
  readonly goodAt?: number;
}

export const shareAt = ({ share, at }: Episode, now: number, allowancePerDay = ALLOWANCE_PER_DAY): number =>
  share - Math.floor((Math.max(0, now - at) * allowancePerDay) / DAY_MS);

export const ifOpen = (episode: Episode | undefined, now: number, allowancePerDay?: number): Episode | undefined =>
  episode !== undefined && shareAt(episode, now, allowancePerDay) > 0 ? episode : undefined;

export const isTooSmall = ({ files, sizeBytes }: DataSize): boolean =>
  files < MIN_LOSS.files && sizeBytes < MIN_LOSS.sizeBytes;

/**
 * What a backup at `now` must measure. `settledBefore` stays fixed during an episode, and `reference` is its start, so that no file
 * counts twice.
 */
export function criteriaOf(
  { since, rewrite, slow }: Watch,
  now: number,
  everyMs: number,
): { readonly settledBefore: number; readonly reference?: ChunkId } {
  const open = ifOpen(rewrite, now);
  const reference = (ifOpen(slow, now, SLOW_ALLOWANCE_PER_DAY) ?? open)?.root;
  const ageMs = Math.min(SETTLED_MS, Math.max(MIN_SETTLED_MS, 3 * everyMs, (now - since) * SETTLED_PART));
  const settledBefore = open?.settledBefore ?? Math.max(0, Math.floor(now - ageMs));
  return { settledBefore, ...(reference && { reference }) };
}

export const newWatch = (since: number): Watch => ({ since: Math.floor(since), churn: 0, added: 0, floors: [] });

/**
 * Busy files look settled in a short history, and after the task was stopped for long. Then only a loss well above the usual
 * churn counts. A cache that has just filled up replaces as many files as it added before.
 */
export function unusualLoss(
  { churn, added }: Watch,
  { former, next, everyMs }: Step,
  settledBefore: number,
): Partial<DataLoss> {
  const isUncertain = next.at - settledBefore < SETTLED_MS || former.at < settledBefore;
  const usual = Math.max(churn, next.at - former.at <= 2 * everyMs ? added : 0);
  if (next.loss === undefined || !isUncertain || usual < MIN_LOSS.files) return next.loss ?? {};
  const { rewritten, lost } = next.loss;
  return { ...(rewritten.files > 2 * usual && { rewritten }), ...(lost.files > 2 * usual && { lost }) };
}

export const isImport = ({ former, next }: Step): boolean =>
  next.files > IMPORT_FACTOR * former.files && next.sizeBytes > IMPORT_FACTOR * former.sizeBytes;

/** What is usual for the data after this step. A loss that was not counted is part of that. */
export function usualAfter(watch: Watch, step: Step, isCounted: boolean): Pick<Watch, 'since' | 'churn' | 'added'> {
  const { former, next } = step;
  const usualFiles = (next.loss?.youngFiles ?? 0) + (isCounted ? 0 : (next.loss?.lost.files ?? 0));
  return {
    since: isImport(step) ? Math.floor(next.at) : watch.since,
    churn: Math.max(usualFiles, Math.floor(watch.churn * CHURN_DECAY)),
    added: isImport(step) ? 0 : Math.max(0, next.files - former.files),
  };
}

/** If the episode has turned out to be the data's normal turnover, files need their full age to be settled from now on. */
export function withTurnover({ since }: Watch, rewrite: Episode): Partial<Pick<Watch, 'since' | 'rewrite'>> {
  const { share, at, beganAt } = rewrite;
  if (share < TURNOVER.share || at - beganAt <= TURNOVER.factor * (beganAt - since)) return { rewrite };
  return { since: 0, rewrite: { ...rewrite, settledBefore: Math.max(0, Math.floor(beganAt - SETTLED_MS)) } };
}

/** Forgets the episodes and floors that start from a backup which is not `isKept`. */
export function watchOf({ rewrite, slow, decline, loss, ...watch }: Watch, isKept: (root: ChunkId) => boolean): Watch {
  return {
    ...watch,
    ...(rewrite && isKept(rewrite.root) && { rewrite }),
    ...(slow && isKept(slow.root) && { slow }),
    ...(decline && isKept(decline.root) && { decline }),
    ...(loss && isKept(loss.root) && { loss }),
    floors: watch.floors.filter(({ root }) => isKept(root)),
  };
}

/** The backups from before a loss that may yet add up, each until a time. Thinning leaves them. */
export function sparedBackups(watch: Watch | undefined): Watch['floors'] {
  const starts = [watch?.rewrite ?? [], watch?.loss ?? []].flat().map(({ root, at, share }) => ({
    root,
    until: at + Math.min(FLOOR_MS, (SPARED_FACTOR * share * DAY_MS) / ALLOWANCE_PER_DAY),
  }));
  const { floors = [], slow, decline } = watch ?? {};
  return [
    ...floors,
    ...starts,
    ...(slow ? [{ root: slow.root, until: slow.at + (slow.share * DAY_MS) / SLOW_ALLOWANCE_PER_DAY }] : []),
    ...(decline ? [{ root: decline.root, until: decline.until }] : []),
  ];
}

/** The set's watch, without what refers to backups that were removed. */
export const watchFor = ({ watch, backups }: DataSetRecord): Watch =>
  watchOf(watch ?? newWatch(backups[0]?.at ?? 0), (root) => backups.some((backup) => backup.root === root));

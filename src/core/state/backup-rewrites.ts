import type { BackupRecord, ChunkId, DataLoss, DataSize } from '#model/backups.ts';
import { type Episode, MAX_FLOORS, type Streamed, type Watch } from '#model/rewrites.ts';

// Notices that much of the old data is rewritten or lost, at once or over many backups. Each backup reports what it lost of the
// *settled* files, those that had been unchanged for long. A cumulative sum with an allowance (CUSUM: Page 1954) adds that up, and
// the backup at which the sum last left zero is the one from before the change. Every peer evaluates these functions while it
// applies the log, so a change of their results needs a new records version.

const DAY_MS = 86_400_000;
const WHOLE = 1_000_000;
const LARGE_SHARE = WHOLE / 4;
const ALLOWANCE_PER_DAY = WHOLE / 10;
/** Fewer files, and for a floor also fewer bytes, are never a mass change. */
const MIN_LOSS: DataSize = { files: 10, sizeBytes: 1024 * 1024 };
const FLOOR_MS = 7 * DAY_MS;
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

const shareAt = ({ share, at }: Episode, now: number): number =>
  share - Math.floor((Math.max(0, now - at) * ALLOWANCE_PER_DAY) / DAY_MS);

const ifOpen = (episode: Episode | undefined, now: number): Episode | undefined =>
  episode !== undefined && shareAt(episode, now) > 0 ? episode : undefined;

export const isTooSmall = ({ files, sizeBytes }: DataSize): boolean =>
  files < MIN_LOSS.files && sizeBytes < MIN_LOSS.sizeBytes;

/**
 * What a backup at `now` must measure. `settledBefore` stays fixed during an episode, and `reference` is its start, so that no file
 * counts twice.
 */
export function criteriaOf(
  { since, rewrite }: Watch,
  now: number,
  everyMs: number,
): { readonly settledBefore: number; readonly reference?: ChunkId } {
  const open = ifOpen(rewrite, now);
  if (open !== undefined) return { settledBefore: open.settledBefore, reference: open.root };
  const ageMs = Math.min(SETTLED_MS, Math.max(MIN_SETTLED_MS, 3 * everyMs, (now - since) * SETTLED_PART));
  return { settledBefore: Math.max(0, Math.floor(now - ageMs)) };
}

export const newWatch = (since: number): Watch => ({ since: Math.floor(since), churn: 0, added: 0, floors: [] });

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

/**
 * Busy files look settled in a short history, and after the task was stopped for long. Then only a loss well above the usual
 * churn counts. A cache that has just filled up replaces as many files as it added before.
 */
function unusualLoss(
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
export function watched(
  watch: Watch,
  step: Step,
  isReported: (root: ChunkId) => boolean,
): { readonly watch: Watch; readonly alarm?: Episode } {
  const { former, next } = step;
  const { settledBefore } = criteriaOf(watch, next.at, step.everyMs);
  const { rewritten, lost } = unusualLoss(watch, step, settledBefore);
  const rewrite = extended(watch.rewrite, step, rewritten, settledBefore);
  const isImport = next.files > IMPORT_FACTOR * former.files && next.sizeBytes > IMPORT_FACTOR * former.sizeBytes;
  const usualFiles = (next.loss?.youngFiles ?? 0) + (lost ? 0 : (next.loss?.lost.files ?? 0));
  const rest: Watch = {
    since: isImport ? Math.floor(next.at) : watch.since,
    churn: Math.max(usualFiles, Math.floor(watch.churn * CHURN_DECAY)),
    added: isImport ? 0 : Math.max(0, next.files - former.files),
    ...withLoss(watch, extended(watch.loss, step, lost, settledBefore), next.at),
  };
  if (rewrite === undefined || rewrite.files < MIN_LOSS.files) return { watch: rest };
  if (isReported(rewrite.root)) return { watch: { ...rest, rewrite: reported(rewrite) } };
  if (rewrite.share >= LARGE_SHARE && rewrite.lostFiles >= MIN_LOSS.files)
    return { watch: { ...rest, rewrite: reported(rewrite) }, alarm: rewrite };
  // The episode's `settledBefore` would leave out all of the imported files.
  if (isImport && !rewritten?.files) return { watch: rest };
  const isTurnover =
    rewrite.share >= TURNOVER.share && rewrite.at - rewrite.beganAt > TURNOVER.factor * (rewrite.beganAt - watch.since);
  if (!isTurnover) return { watch: { ...rest, rewrite } };
  const long = Math.max(0, Math.floor(rewrite.beganAt - SETTLED_MS));
  return { watch: { ...rest, since: 0, rewrite: { ...rewrite, settledBefore: long } } };
}

/** Forgets the episodes and floors that start from a backup which is not `isKept`. */
export function watchOf({ rewrite, loss, ...watch }: Watch, isKept: (root: ChunkId) => boolean): Watch {
  return {
    ...watch,
    ...(rewrite && isKept(rewrite.root) && { rewrite }),
    ...(loss && isKept(loss.root) && { loss }),
    floors: watch.floors.filter(({ root }) => isKept(root)),
  };
}

/** The backups that thinning must leave, each until a time. */
export function sparedBackups(watch: Watch | undefined): Watch['floors'] {
  const starts = [watch?.rewrite ?? [], watch?.loss ?? []].flat().map(({ root, at, share }) => ({
    root,
    until: at + Math.min(FLOOR_MS, (SPARED_FACTOR * share * DAY_MS) / ALLOWANCE_PER_DAY),
  }));
  return [...(watch?.floors ?? []), ...starts];
}

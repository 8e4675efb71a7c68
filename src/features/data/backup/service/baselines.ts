import type { LocalStamp, StoredBaseline } from '#core/backup/start.ts';
import { backupOf, type ChunkId, type DataSetId } from '#model/backups.ts';
import { type Generation, sameGeneration } from '#model/generation.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Baseline } from '#ports/data-trees.ts';
import { type BackupContext, newestOf } from './context.ts';
import { instantNow } from './instant.ts';

// Lets the first backup on a new mount of a replicated volume cost what has changed. The replication README has the argument.

/** File times come from a clock that lags by up to a tick. */
const CLOCK_MARGIN_MS = 1_000;
/** With fewer files, a full scan is too quick to matter. */
const MANY_FILES = 10_000;
/** A start waits for another task's capture for about a third of the time that a full scan would take. */
const RESUME_WAIT = { msPerFile: 0.01, maxMs: 10_000 } as const;

const latestSafeTime = (): number => Math.floor(instantNow().wall) - CLOCK_MARGIN_MS;

/** The stamp's baseline, if its backup still exists. A clock that is behind gives later changes earlier times, so it lowers `sinceMs`. */
export function baselineOf({ peer }: BackupContext, stamp: LocalStamp | undefined): StoredBaseline | undefined {
  const baseline = stamp?.baseline;
  if (stamp === undefined || baseline === undefined) return undefined;
  if (backupOf(peer.state().dataSets.get(stamp.set), baseline.root) === undefined) return undefined;
  return { ...baseline, sinceMs: Math.min(baseline.sinceMs, latestSafeTime()) };
}

export interface Baselines {
  /** For the capture that follows. */
  readonly last: Baseline | undefined;
  /** For the stamp, once that capture's snapshot is a backup. */
  readonly next: Omit<StoredBaseline, 'root'>;
}

/**
 * Call before a capture. Undefined outside a replicated volume. If the volume server fails to answer, work that `canWait` fails too,
 * because a retry costs less than reading everything.
 */
export async function readBaselines(
  ctx: BackupContext,
  { set, stored }: { readonly set: DataSetId; readonly stored: StoredBaseline | undefined },
  canWait: boolean,
  signal: AbortSignal,
): Promise<Baselines | undefined> {
  if (ctx.dataRoot === undefined || ctx.volumes === undefined) return undefined;
  const sinceMs = latestSafeTime();
  const asked = ctx.volumes.writtenSince(set, stored?.period);
  const writes = await unlessAborted(canWait ? asked : asked.catch(() => undefined), signal);
  if (writes === undefined) return undefined;
  const { id: volume, period, written } = writes;
  const next = { volume, period, sinceMs };
  if (stored?.volume !== volume) return { last: undefined, next };
  return { last: { root: stored.root, sinceMs: Math.min(stored.sinceMs, sinceMs), written }, next };
}

/** The stamp once `root` is a backup. An unchanged backup keeps its baseline, so that an idle volume gets no writes. */
export const withBaseline = (stamp: LocalStamp, baselines: Baselines | undefined, root: ChunkId): LocalStamp =>
  baselines === undefined || baselines.last?.root === root || stamp.unflushed
    ? stamp
    : { ...stamp, baseline: { ...baselines.next, root } };

/** By machine context and data set: the generation whose stopped replica was last backed up here. */
const savedHere = new WeakMap<BackupContext['locks'], Map<DataSetId, Generation>>();

export function noteSavedHere({ locks }: BackupContext, { set, generation }: LocalStamp): void {
  savedHere.set(locks, (savedHere.get(locks) ?? new Map<DataSetId, Generation>()).set(set, generation));
}

/**
 * For a volume whose files equal `root`, before a replica starts. If no replica has used it since this machine's last capture, the
 * tracking of that capture continues. Otherwise the next capture examines every file, but reads only those that change.
 */
export async function continueFrom(
  ctx: BackupContext,
  before: LocalStamp,
  { set, root, parts }: LocalStamp & { readonly root: ChunkId },
  signal: AbortSignal,
): Promise<void> {
  const saved = savedHere.get(ctx.locks)?.get(set);
  const files = newestOf(ctx, set)?.files ?? 0;
  if (files >= MANY_FILES && saved !== undefined && sameGeneration(saved, before.generation) && !before.partial) {
    const patience = AbortSignal.timeout(Math.round(Math.min(RESUME_WAIT.maxMs, files * RESUME_WAIT.msPerFile)));
    if (await ctx.trees.resumeTracking(set, root, parts, AbortSignal.any([signal, patience])).catch(() => false))
      return;
  }
  await ctx.trees.markUnchanged(set, root, parts, signal);
}

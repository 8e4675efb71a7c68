import { isLargeData } from '#core/backup/holders.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { backupOf, type ChunkId, type DataPart, type DataSetId, LAYER_PARTS, newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { RepairOptions, RepairResult, RestoreResult } from '#ports/data-trees.ts';
import type { AsideData } from '#ports/local-data.ts';
import { restoreCost } from '#storage/snapshots/restore.ts';
import { inForeground } from './background-gate.ts';
import type { BackupContext } from './context.ts';

// Local data whose stamp says that it equals a backup is compared with that backup before a replica uses it.

/** A check is valid this long, or twice its duration if longer, to cover the time from a prefetch to the start. */
const VALID_MS = 60_000;
/** Larger data is not checked when its replica restarts within VALID_MS: that would lengthen every update. */
export const RESTART_CHECK_BYTES = 256 * 1024 * 1024;

/** A replica is starting (`start`), or about to in a failover or a move (`soon`). Or a standby is refreshed (`run`) or scrubbed. */
export type Purpose = 'start' | 'soon' | 'run' | 'scrub';
export const isBackground = (purpose: Purpose): boolean => purpose === 'run' || purpose === 'scrub';

interface Restored {
  readonly set: DataSetId;
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
}

/** Removes the record of a recent check. Returns its expiry time if it is for `root` and still valid. */
function takeValidity({ reuse, clock }: BackupContext, set: DataSetId, root: ChunkId | null): number | undefined {
  const note = reuse.valid.get(set);
  reuse.valid.delete(set);
  return note?.root === root && clock.mono() < note.until ? note.until : undefined;
}

function validUntil({ clock }: BackupContext, begun: number): number {
  return clock.mono() + Math.max(VALID_MS, 2 * (clock.mono() - begun));
}

/** To be called after the last backup of a stopped replica. */
export async function noteStopped(ctx: BackupContext, set: DataSetId): Promise<void> {
  const stamp = await ctx.local.stamp(set);
  if (stamp?.settled !== true || stamp.root === null) return;
  if (sizeOf(ctx, set, stamp.root) > RESTART_CHECK_BYTES)
    ctx.reuse.valid.set(set, { root: stamp.root, until: ctx.clock.mono() + VALID_MS });
}

const sizeOf = ({ peer }: BackupContext, set: DataSetId, root: ChunkId): number =>
  backupOf(peer.state().dataSets.get(set), root)?.sizeBytes ?? 0;

/** If the data needs no check before `update` has changed it from one backup to another, it needs none afterwards. */
export async function keepingValidity(
  ctx: BackupContext,
  set: DataSetId,
  from: ChunkId,
  root: ChunkId,
  update: () => Promise<void>,
): Promise<void> {
  const isValid = takeValidity(ctx, set, from) !== undefined;
  await update();
  if (isValid) ctx.reuse.valid.set(set, { root, until: ctx.clock.mono() + VALID_MS });
}

/**
 * Repairs damaged files and returns whether the `next` replica may use the local data. If not, the stamp is marked
 * incomplete and the backup must be restored. Data with writes that are in no backup cannot be checked and is accepted.
 */
export async function confirmLocalData(
  ctx: BackupContext,
  stamp: LocalStamp | undefined,
  next: Pick<DesiredReplica, 'taskId' | 'generation'> & { readonly base?: { readonly root: ChunkId } | undefined },
  purpose: Purpose,
  signal: AbortSignal,
): Promise<boolean> {
  if (purpose === 'run' || stamp?.settled !== true || stamp.root === null || stamp.root !== next.base?.root)
    return true;
  const { set, root } = stamp;
  const isStandby = stamp.partial === true;
  const steps = stamp.taskId === next.taskId ? next.generation.g - stamp.generation.g : 1;
  // The same replica restarts, and the members of its group may still be writing.
  if (!isStandby && steps === 0) return true;
  // Nobody can edit a replicated volume while it is not mounted, and each read is checked against a checksum. The content of
  // a large one's backup is on other machines, and a comparison would fetch all of it.
  if (ctx.dataRoot !== undefined && isLargeData(sizeOf(ctx, set, root))) return true;
  const begun = ctx.clock.mono();
  // A move or a failover has just checked the data, and would have to do so again.
  if (purpose === 'scrub' && begun < (ctx.reuse.valid.get(set)?.until ?? 0)) return true;
  let until = takeValidity(ctx, set, root);
  if (until === undefined) {
    // On the machine that ran the task last, an operator may have edited the files while it was stopped.
    const keepEdits = !isStandby && steps <= 1;
    // The engine moves and rewrites the layer of a container that has run.
    const parts = stamp.parts.filter(({ name }) => isStandby || !(LAYER_PARTS as readonly string[]).includes(name));
    const { mismatch } = await check(ctx, { set, root, parts }, { keepEdits, background: purpose === 'scrub' }, signal);
    if (mismatch !== '') {
      ctx.reuse.counts.replaced_data_sets++;
      ctx.log.error({ set, root, mismatch }, 'local data differs from its backup, which is restored again');
      // Data that a replica left behind may have been changed on purpose, so it is kept as a branch.
      if (!isStandby) await ctx.local.setAside({ ...stamp, settled: false }, stamp.parts);
      await ctx.local.write({ ...stamp, partial: true, settled: false });
      return false;
    }
    until = validUntil(ctx, begun);
  }
  if (purpose === 'soon') ctx.reuse.valid.set(set, { root, until });
  return true;
}

/**
 * Runs a restore, and then checks the files that it took from `former`. A standby is checked when it is scrubbed or needed. If it
 * is needed before it is complete (`hurry`), the part that was written in the background is checked. So is all of a small backup
 * that an operator chose.
 */
export async function restoreAndConfirm<T extends RestoreResult>(
  ctx: BackupContext,
  { hurry, isChosen, ...restored }: Restored & { readonly hurry?: AbortSignal; readonly isChosen?: boolean },
  former: AsideData | undefined,
  purpose: Purpose,
  signal: AbortSignal,
  restore: () => Promise<T>,
): Promise<T> {
  const begun = ctx.clock.mono();
  const inherited = takeValidity(ctx, restored.set, former?.stamp.differing ? null : (former?.stamp.root ?? null));
  const result = await restore();
  if (purpose === 'run' && hurry?.aborted) {
    const end = former === undefined ? (result.backgroundEnd ?? 0) : Number.POSITIVE_INFINITY;
    const checkBegun = ctx.clock.mono();
    const found =
      end > 0 ? await check(ctx, restored, { keepEdits: false, background: false, end }, signal) : undefined;
    if (found?.mismatch) throw new TaskOrgError('refused', `the standby was altered: ${found.mismatch}`);
    ctx.reuse.valid.set(restored.set, { root: restored.root, until: validUntil(ctx, checkBegun) });
    return result;
  }
  // The restore has just created every path, and reuses only files whose size and time match. So the check can repair
  // contents but cannot find a mismatch to act on.
  const isReadBack = isChosen && sizeOf(ctx, restored.set, restored.root) <= RESTART_CHECK_BYTES;
  if (isReadBack || (former !== undefined && inherited === undefined && purpose !== 'run'))
    await check(ctx, restored, { keepEdits: false, background: purpose === 'scrub' }, signal);
  const until = inherited ?? (purpose === 'soon' ? validUntil(ctx, begun) : undefined);
  if (until !== undefined && purpose !== 'start') ctx.reuse.valid.set(restored.set, { root: restored.root, until });
  return result;
}

async function check(
  { peer, trees, reuse, gate, scrubbed, clock, log }: BackupContext,
  { set, root, parts }: Restored,
  options: RepairOptions,
  signal: AbortSignal,
): Promise<RepairResult> {
  const begun = clock.mono();
  const known = peer.state().dataSets.get(set);
  const backup = backupOf(known, root) ?? newestBackup(known);
  const repair = () => trees.repair(root, parts, options.background ? { ...options, ...scrubbed } : options, signal);
  const result = await (options.background ? repair() : inForeground(gate, backup, repair));
  const { bytes, readMs, repaired, uncheckedFiles, mismatch } = result;
  if (options.background && mismatch === '' && backup !== undefined) {
    const { start = 0, end = Number.POSITIVE_INFINITY } = scrubbed ?? {};
    const totalBytes = Math.max(1, restoreCost(backup));
    const share = (Math.min(end, totalBytes) - start) / totalBytes;
    if (share > 0) reuse.scrubs.set(set, { sizeBytes: share * backup.sizeBytes, readBytes: bytes, readMs });
  }
  reuse.counts.checked_bytes += bytes;
  reuse.counts.repaired_files += repaired.length;
  reuse.counts.unchecked_files += uncheckedFiles;
  if (repaired.length > 0)
    log.error(
      { set, root, files: repaired.length, paths: repaired.slice(0, 5) },
      'files differed from their backup and were repaired; if nobody changed them, check this disk',
    );
  if (uncheckedFiles > 0)
    log.warn({ set, root, files: uncheckedFiles }, 'files are used unchecked: they or their chunks cannot be read');
  const ms = Math.round(clock.mono() - begun);
  log[options.background ? 'debug' : 'info'](
    { set, bytes, ms, readMs: Math.round(readMs) },
    'local data compared with its backup',
  );
  return result;
}

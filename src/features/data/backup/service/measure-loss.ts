import { policyOfSet } from '#core/state/apply-data.ts';
import { criteriaOf, isTooSmall, watchFor } from '#core/state/backup-watch.ts';
import { type DataLoss, type DataSetId, newestBackup, type TakenBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { sameGeneration } from '#model/generation.ts';
import { LOSSES_VERSION, type Streamed } from '#model/rewrites.ts';
import type { LossRequest } from '#ports/data-trees.ts';
import { commit } from '#services/commit.ts';
import { recordStreamed, streamedEveryMs } from '../core-streamed.ts';
import { type BackupContext, commandMeta } from './context.ts';
import { heldForMs } from './store-backup.ts';

// Measures what a snapshot has lost of the one before, from which the state machine notices a large loss.

/** The indexes that are compared may have to be fetched, and a final backup counts as downtime. */
const TIMEOUT_MS = { running: 10 * 60_000, stopped: 30_000 } as const;

/** Empty if nothing was lost, or if the measurement failed: the snapshot is still worth keeping. */
async function measured(
  { trees, log, peer }: BackupContext,
  set: DataSetId,
  request: LossRequest,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<{ readonly loss?: DataLoss }> {
  try {
    const loss = await trees.measureLoss(request, AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]));
    const { lost, rewritten, youngFiles, transient } = loss;
    const hasLost = lost.files + youngFiles > 0;
    if (clusterSupports(peer.state(), LOSSES_VERSION)) return hasLost || transient ? { loss } : {};
    return hasLost ? { loss: { lost, rewritten, youngFiles } } : {};
  } catch (error) {
    signal.throwIfAborted();
    log.warn({ set, error: String(error) }, 'this backup could not be checked for a loss of files');
    return {};
  }
}

export async function withLoss(
  ctx: BackupContext,
  set: DataSetId,
  backup: TakenBackup,
  { isStopped, isReread }: { readonly isStopped: boolean; readonly isReread: boolean },
  signal: AbortSignal,
): Promise<TakenBackup> {
  const state = ctx.peer.state();
  const known = state.dataSets.get(set);
  const former = newestBackup(known);
  if (known === undefined || former?.root !== backup.parent || isTooSmall(former)) return backup;
  const request = {
    from: former.root,
    root: backup.root,
    isReread: isReread || !sameGeneration(former.generation, backup.generation),
    ...criteriaOf(watchFor(known), backup.at, policyOfSet(state, known)?.everyMs ?? 0),
  };
  const heldMs = heldForMs(ctx, backup.sizeBytes, isStopped);
  const timeoutMs = Math.min(TIMEOUT_MS[isStopped ? 'stopped' : 'running'], heldMs / 2);
  return { ...backup, ...(await measured(ctx, set, request, timeoutMs, signal)) };
}

/** For `history: offsite`. Call it while this machine still has the index of the snapshot before. */
export async function watchStreamed(
  ctx: BackupContext,
  set: DataSetId,
  snapshot: Streamed,
  signal: AbortSignal,
): Promise<void> {
  const { streamed: former, watch } = ctx.peer.state().dataSets.get(set) ?? {};
  if (isTooSmall(former ?? snapshot) && isTooSmall(snapshot)) return;
  let found = {};
  if (former !== undefined && watch !== undefined) {
    const { settledBefore } = criteriaOf(watch, snapshot.at, streamedEveryMs(former, snapshot.at));
    const request = { from: former.root, root: snapshot.root, settledBefore, isReread: true };
    found = { parent: former.root, ...(await measured(ctx, set, request, TIMEOUT_MS.running, signal)) };
  }
  await commit(ctx, `the snapshot of ${set}`, recordStreamed.create(commandMeta(ctx), { set, snapshot, ...found }));
}

import type { BackupRecord, BranchRecord, ChunkId, DataSetRecord, TakenBackup } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { isLossOf } from '#model/failovers.ts';
import { type Generation, sameGeneration } from '#model/generation.ts';
import { LIMITS } from '#model/limits.ts';
import { UNDO_POINTS_VERSION } from '#model/undo-points.ts';
import { addEvent } from './change.ts';
import { backupsBeingRestored } from './replacement-record.ts';
import { type Refusal, refused } from './results.ts';
import type { Change, ClusterState } from './types.ts';

// Adds branches to a data set, and keeps its history whole across a restore. The backup that a restore replaces stays in `backups`,
// under the task's retention. Its undo point in `branches` has the same root, and keeps it for longer.

/** A machine that is away for more restores than this brings its last writes back as lost writes. */
const MAX_REPLACED_GENERATIONS = 8;

export const hasUndoPoints = (state: ClusterState): boolean => logHasReached(state, UNDO_POINTS_VERSION);

/** Whether it is an undo point that neither a pin nor a running restore needs. */
export const mayExpire = (state: ClusterState, { isUndoPoint, pinned, root }: BranchRecord): boolean =>
  isUndoPoint === true && !pinned && !backupsBeingRestored(state).includes(root);

/** The branches that do not give way to a new one. */
export const lastingBranches = (state: ClusterState, set: DataSetRecord | undefined): BranchRecord[] =>
  (set?.branches ?? []).filter((branch) => !mayExpire(state, branch));

export type BranchCause = Pick<BranchRecord, 'reason' | 'isUndoPoint' | 'replacedBy' | 'endedHold'>;

/** Adds a branch. At the limit, the oldest undo point gives way; lost writes never do. */
export function withBranch(
  change: Change,
  set: DataSetRecord,
  backup: BackupRecord,
  cause: BranchCause,
): DataSetRecord | Refusal {
  const { state, index, at } = change;
  if (lastingBranches(state, set).length >= LIMITS.branchesPerSet)
    return refused('limit', `${set.id} has ${LIMITS.branchesPerSet} branches already; discard some of them first`);
  const excess = Math.max(0, set.branches.length + 1 - LIMITS.branchesPerSet);
  const oldest = set.branches.filter((branch) => mayExpire(state, branch)).slice(0, excess);
  for (const { root } of oldest)
    addEvent(change, 'backup.dropped', set.id, `${set.id}: its oldest undo point, ${root}, gave way to a new branch`);
  const marks = hasUndoPoints(state) ? { ...cause, setAsideAt: at } : { reason: cause.reason };
  const others = set.branches.filter((branch) => !oldest.includes(branch));
  // Lost writes are reported in place of the failover's estimate.
  const failovers = set.failovers?.map((one) =>
    !cause.isUndoPoint && isLossOf(backup, one) ? { ...one, isSeen: true as const } : one,
  );
  return { ...set, branches: [...others, { ...backup, index, ...marks }], ...(failovers && { failovers }) };
}

/** The backup without what only a branch has. */
export function asBackup(branch: BackupRecord & Partial<BranchRecord>): BackupRecord {
  const { index: _index, reason: _reason, setAsideAt: _at, isSeen: _isSeen, differs: _differs, ...rest } = branch;
  const { isUndoPoint: _isUndoPoint, replacedBy: _replacedBy, endedHold: _endedHold, ...backup } = rest;
  return backup;
}

/** Gives `former`, which a restore replaces, an undo point. Its hold and its manual mark stay with the backup. */
export function withUndoPoint(
  change: Change,
  set: DataSetRecord,
  former: BackupRecord,
  cause: Omit<BranchCause, 'isUndoPoint'>,
): DataSetRecord | Refusal {
  const { chosen: _chosen, held: _held, pinned: _pinned, restoredAt: _restoredAt, ...backup } = former;
  const others = { ...set, branches: set.branches.filter(({ root }) => root !== former.root) };
  return withBranch(change, others, backup, { ...cause, isUndoPoint: true });
}

/** Moves backups that earlier restores made the newest back to their own time. Call it just before another one is appended. */
export function inOrderOfTime(backups: readonly BackupRecord[]): BackupRecord[] {
  const ordered = backups.filter(({ chosen }) => !chosen);
  for (const { chosen: _chosen, ...backup } of backups.filter(({ chosen }) => chosen)) {
    const place = ordered.findIndex(({ at }) => at > backup.at);
    ordered.splice(place < 0 ? ordered.length : place, 0, backup);
  }
  return ordered;
}

/** A restore ends the hold of the backup that it chooses. Going back to its undo point holds that backup again. */
export function withHoldRenewed(set: DataSetRecord, undone: BranchRecord | undefined): DataSetRecord {
  const held = undone?.endedHold;
  if (held === undefined) return set;
  return { ...set, backups: set.backups.map((one) => (one.root === undone?.replacedBy ? { held, ...one } : one)) };
}

/** The backups that an undo would hold again. They do not expire meanwhile. */
export const formerlyHeld = ({ branches }: DataSetRecord): ChunkId[] =>
  branches.flatMap(({ endedHold, replacedBy }) => (endedHold && replacedBy) ?? []);

/** Notes that an operator has replaced what `generation` wrote. Its last writes may arrive after the slot has started again. */
export function withReplaced(
  state: ClusterState,
  set: DataSetRecord,
  { generation, root }: TakenBackup,
): DataSetRecord {
  if (!hasUndoPoints(state)) return set;
  const others = (set.replaced ?? []).filter((one) => !sameGeneration(one.generation, generation));
  return { ...set, replaced: [...others, { generation, by: root }].slice(-MAX_REPLACED_GENERATIONS) };
}

/** The backup that an operator chose in place of what `generation` wrote. */
export const replacementOf = (set: DataSetRecord | undefined, generation: Generation): ChunkId | undefined =>
  set?.replaced?.find((one) => sameGeneration(one.generation, generation))?.by;

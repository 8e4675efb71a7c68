import { Type } from 'typebox';
import { expiryController } from '#core/peer/expiry-controller.ts';
import { addEvent, putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { mayExpire } from '#core/state/undo-points.ts';
import type { BranchRecord, DataSetId } from '#model/backups.ts';
import { mayHaveLostWrites } from '#model/failovers.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema, IndexSchema, Whole } from '#model/record-schemas.ts';
import { UNDO_POINT_MS } from '#model/undo-points.ts';

// What happens to branches after they were made: undo points expire, and lost writes are measured and seen.

const EXPIRED_AT_ONCE = 64;

/** `index` tells an undo point from a later one with the same data. A backup with that data stays. */
export const expireUndoPoints = defineCommand({
  name: 'backup.expire-undo-points',
  schema: Closed({
    points: Type.Array(Closed({ set: DataSetIdSchema, index: IndexSchema }), { maxItems: EXPIRED_AT_ONCE }),
  }),
  apply: (change, { points }) => {
    for (const { set, index } of points) {
      const known = change.state.dataSets.get(set);
      const point = known?.branches.find((one) => one.index === index && mayExpire(change.state, one));
      if (known === undefined || point === undefined) continue;
      putDataSet(change, { ...known, branches: known.branches.filter((one) => one !== point) });
      addEvent(change, 'backup.dropped', set, `${set}: undo point ${point.root} expired`);
    }
    return OK;
  },
});

function expiringPoints(
  state: ClusterState,
): Map<string, { at: number; set: DataSetId; index: BranchRecord['index'] }> {
  const points: ReturnType<typeof expiringPoints> = new Map();
  for (const { id: set, branches } of state.dataSets.values())
    for (const branch of branches) {
      const { index, setAsideAt: at } = branch;
      if (at !== undefined && mayExpire(state, branch)) points.set(`${set} ${index}`, { at, set, index });
    }
  return points;
}

export const undoPointExpiry = expiryController({
  name: 'undo-point-expiry',
  keepMs: UNDO_POINT_MS,
  maxAtOnce: EXPIRED_AT_ONCE,
  itemsOf: expiringPoints,
  drop: (meta, expired) =>
    expireUndoPoints.create(meta, { points: expired.map(([, { set, index }]) => ({ set, index })) }),
});

export const recordDifference = defineCommand({
  name: 'backup.differs',
  schema: Closed({
    set: DataSetIdSchema,
    root: ChunkIdSchema,
    differs: Closed({ files: Whole(), sizeBytes: Whole() }),
  }),
  apply: (change, { set, root, differs }) => {
    const known = change.state.dataSets.get(set);
    if (!known?.branches.some((one) => one.root === root)) return refused('not_found', `${set} has no such branch`);
    const branches = known.branches.map((one) => (one.root === root ? { ...one, differs } : one));
    putDataSet(change, { ...known, branches });
    return OK;
  },
});

/** Ends the reports of lost writes, and deletes nothing. Those recorded after `upTo` have not been shown, and stay. */
export const markSeen = defineCommand({
  name: 'backup.seen',
  schema: Closed({ set: DataSetIdSchema, upTo: Whole() }),
  apply: (change, { set, upTo }) => {
    const known = change.state.dataSets.get(set);
    if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
    const seen = <T extends { readonly index: number }>(one: T): T =>
      one.index <= upTo ? { ...one, isSeen: true } : one;
    const branches = known.branches.map((one) => (one.isUndoPoint ? one : seen(one)));
    const failovers = known.failovers?.map((one) => (mayHaveLostWrites(one) ? seen(one) : one));
    putDataSet(change, { ...known, branches, ...(failovers && { failovers }) });
    return OK;
  },
});

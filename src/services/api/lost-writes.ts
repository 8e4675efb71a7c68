import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { DataSetRecord } from '#model/backups.ts';
import { mayHaveLostWrites } from '#model/failovers.ts';
import type { TaskDataView } from './schemas-data.ts';
import type { LostWritesView } from './schemas-lost-writes.ts';

const secondsOf = (ms: number | null): number | null => (ms === null ? null : Math.ceil(ms / 1000));

function unseenIn(state: ClusterState, { id: set, branches, failovers = [] }: DataSetRecord): LostWritesView[] {
  const estimated = failovers
    .filter((one) => mayHaveLostWrites(one) && !one.isSeen)
    .map(({ index, previousNode, source, missingMs }): LostWritesView => {
      const kind = source === 'empty' ? 'all' : 'estimate';
      return { kind, set, index, node: peerName(state, previousNode), missingSeconds: secondsOf(missingMs) };
    });
  const kept = branches
    .filter(({ isUndoPoint, isSeen }) => !isUndoPoint && !isSeen)
    .map(({ index, source, root, setAsideAt, differs }): LostWritesView => {
      const kind = setAsideAt === undefined ? 'unknown' : 'branch';
      return { kind, set, index, node: peerName(state, source), backup: root, ...(differs && { differs }) };
    });
  return [...estimated, ...kept];
}

/** The lost writes that the owner has not seen, and the last failover, of one data set or of all that a task has. */
export function viewLostWrites(
  state: ClusterState,
  sets: readonly (DataSetRecord | undefined)[],
): Pick<TaskDataView, 'lostWrites' | 'lastFailover'> {
  const lostWrites = sets.flatMap((set) => (set ? unseenIn(state, set) : [])).sort((a, b) => a.index - b.index);
  const [last] = sets.flatMap((set) => set?.failovers?.at(-1) ?? []).sort((a, b) => b.index - a.index);
  const lastFailover = last && {
    at: last.at,
    node: peerName(state, last.node),
    previousNode: peerName(state, last.previousNode),
    source: last.source,
    missingSeconds: secondsOf(last.missingMs),
  };
  return { ...(lostWrites.length > 0 && { lostWrites }), ...(lastFailover && { lastFailover }) };
}

import type { ClusterState } from '#core/state/types.ts';
import { backupOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { type TestStackSnapshot, testStacks } from '../model.ts';

// A backup may expire while a copy reads it, so its holders keep it until the copy ends. The copy's own machine does not.

export const snapshotsKeptBy = (state: ClusterState, node: NodeId): (TestStackSnapshot & { readonly copy: string })[] =>
  [...testStacks.all(state).values()].flatMap(({ name, snapshots }) =>
    snapshots.flatMap((snapshot) => (snapshot.holders.includes(node) ? { ...snapshot, copy: name } : [])),
  );

/** The copies for whose sake alone the machine keeps a backup. They use its disk wherever they run. */
export const testStacksOfExpiredBackups = (state: ClusterState, node: NodeId): string[] =>
  snapshotsKeptBy(state, node)
    .filter(({ set, root }) => !backupOf(state.dataSets.get(set), root)?.holders.includes(node))
    .map(({ copy }) => copy);

import type { ClusterState } from '#core/state/types.ts';
import { backupOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { type TestStackSnapshot, testStacks } from '../model.ts';

// A backup may expire while a test stack reads it, so its holders keep it until that ends. The test stack's own machine does not.

export const snapshotsKeptBy = (
  state: ClusterState,
  node: NodeId,
): (TestStackSnapshot & { readonly testStack: string })[] =>
  [...testStacks.all(state).values()].flatMap(({ name, snapshots }) =>
    snapshots.flatMap((snapshot) => (snapshot.holders.includes(node) ? { ...snapshot, testStack: name } : [])),
  );

/** The test stacks for whose sake alone the machine keeps a backup. They use its disk wherever they run. */
export const testStacksOfExpiredBackups = (state: ClusterState, node: NodeId): string[] =>
  snapshotsKeptBy(state, node)
    .filter(({ set, root }) => !backupOf(state.dataSets.get(set), root)?.holders.includes(node))
    .map(({ testStack }) => testStack);

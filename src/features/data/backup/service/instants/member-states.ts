import { type InstantMember, instantMembers } from '#core/backup/instants.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type ChunkId, type DataSetId, newestBackup } from '#model/backups.ts';
import { type Generation, sameGeneration } from '#model/generation.ts';

// The newest backup of a member that does not run stands for it in an instant. These functions tell whether that still holds.

/** Of a member that does not run. No replica has written to its data while this stays the same. */
export interface RestingState {
  readonly generation: Generation;
  readonly newest: ChunkId | undefined;
}

type MemberStates = ReadonlyMap<DataSetId, RestingState | 'running'>;

export const restingState = (state: ClusterState, { set, slot }: InstantMember): RestingState => ({
  generation: slot.generation,
  newest: newestBackup(state.dataSets.get(set))?.root,
});

export const isSameState = (a: RestingState | undefined, b: RestingState): boolean =>
  a !== undefined && sameGeneration(a.generation, b.generation) && a.newest === b.newest;

export const memberStates = (state: ClusterState, stack: string): MemberStates =>
  new Map(
    instantMembers(state, stack).map((one) => [one.set, one.node === undefined ? restingState(state, one) : 'running']),
  );

/** Whether the stack has the same members, the same ones run, and each of the others has the same state. */
export const areSameMembers = (before: MemberStates, after: MemberStates): boolean =>
  before.size === after.size &&
  after.entries().every(([set, now]) => {
    const then = before.get(set);
    return then === 'running' || now === 'running' ? then === now : isSameState(then, now);
  });

import { snapshotsOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import { lastHolder } from './apply-slots.ts';
import { replicatedVolumes } from './replicated-volumes.ts';
import { trashedBackups } from './trash.ts';
import type { ClusterState } from './types.ts';

// A witness votes, and has no data key. Every member whose record does not call it a witness has the key.

export const KEYLESS_WITNESS_VERSION = 15;

/** Whether the member is a witness that gets no data key, and no work that needs one. */
export const isWitness = (state: ClusterState, node: NodeId): boolean =>
  state.peers.get(node)?.witness === true && clusterSupports(state, KEYLESS_WITNESS_VERSION);

/** The members that are certain to have the data key, in a fixed order. */
export const keyHolders = (state: ClusterState): NodeId[] =>
  [...state.peers.values()].flatMap(({ nodeId, witness }) => (witness ? [] : nodeId)).sort();

/** Why a machine that is to be a witness cannot take its next step yet: to be recorded as one, and then to delete the data key. */
export function whyKeyStays(state: ClusterState, self: NodeId, isAlive: (id: NodeId) => boolean): string | undefined {
  if (keyHolders(state).filter((id) => id !== self && isAlive(id)).length < 2)
    return 'fewer than two other machines that have it are up';
  if (isWitness(state, self)) {
    const backups = [...trashedBackups(state), ...[...state.dataSets.values()].flatMap(snapshotsOf)];
    return backups.some(({ holders }) => holders.includes(self))
      ? 'it holds backups that have yet to move, or to expire in the trash'
      : undefined;
  }
  const task = [...state.tasks.values()].find(
    (one) => one.spec.mode !== 'global' && one.slots.some((slot) => lastHolder(one, slot) === self),
  );
  const [volume] = [...replicatedVolumes.all(state)].find(([, { inSync }]) => inSync.includes(self)) ?? [];
  const name = task?.spec.name ?? volume;
  return name && `it has data of ${name}; start it without --witness, and drain it first`;
}

import { Type } from 'typebox';
import { whyNotRunnable } from '#core/state/adoptions.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { isClosedToClients } from '#core/state/closed-stacks.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { replacements } from '#core/state/replacement-record.ts';
import {
  activeVolume,
  RandomIdSchema,
  replicatedVolumes,
  reusableVolume,
  type VolumeRecord,
} from '#core/state/replicated-volumes.ts';
import { AT_REST_VERSION as since } from '#core/state/resting-volumes.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import { ChunkIdSchema, Closed, Str, Whole } from '#model/record-schemas.ts';
import { changed, SetSchema } from './commands.ts';

// The commands of a term in which the volume is mounted at rest: without a replica, for live folders. See ../README.md.

/** The volume, if it has the slot's data or can be restored to it, and a member could mount it at rest. */
export function restingVolume(state: ClusterState, set: DataSetId): VolumeRecord | undefined {
  const volume = activeVolume(state, set) ?? reusableVolume(state, set);
  return logHasReached(state, since) && volume?.epochId === state.cluster?.epochId ? volume : undefined;
}

/** Whether the slot leaves its volume to that machine: it has no other, and is not being taken from one. */
export function isLeftTo(state: ClusterState, set: DataSetId, node: NodeId): boolean {
  const slotState = ownerOf(state, set)?.slot.state;
  return slotState?.kind === 'assigned' ? slotState.node === node : slotState?.kind !== 'closed';
}

/** Why an edit has to wait: another operation relies on the volume's newest backup. */
export function whyNoEdits(state: ClusterState, set: DataSetId, stack: string | undefined): string | undefined {
  const task = ownerOf(state, set)?.task;
  const replacement = [...replacements.all(state).values()].find(
    ({ state: outcome, stopped }) => outcome === 'open' && task !== undefined && stopped.includes(task.id),
  );
  if (replacement !== undefined) return `the data of ${set} is being replaced`;
  if (stack !== undefined && isClosedToClients(state, { stack })) return `stack ${stack} is being updated`;
  return whyNotRunnable(state, stack);
}

/** Makes the proposer the primary of a term at rest. A mount changes no file, so a volume that was saved stays so. */
export const openAtRest = defineCommand({
  name: 'replication.open-at-rest',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, revision: Whole(1), mountId: RandomIdSchema }),
  apply: (c, { set, id, revision, mountId }) => {
    const { state, by } = c;
    const volume = restingVolume(state, set);
    if (volume?.id !== id || volume.revision !== revision) return changed(set);
    if (!volume.inSync.includes(by) || !isLeftTo(state, set, by)) return changed(set);
    const term = volume.term + 1;
    const saved = volume.saved?.term === volume.term && { saved: { ...volume.saved, term } };
    const atRest = volume.atRest ?? { copies: volume.inSync.length };
    replicatedVolumes.put(c, set, { ...volume, ...saved, term, revision: revision + 1, primary: by, mountId, atRest });
    return OK;
  },
});

/** Precedes the writes of a term at rest. The new revision makes every earlier `markSavedAtRest` stale. */
export const beginEdits = defineCommand({
  name: 'replication.edit',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, term: Whole(1), stack: Type.Optional(Str(63)) }),
  apply: (c, { set, id, term, stack }) => {
    const { state, by } = c;
    const volume = activeVolume(state, set);
    if (volume?.id !== id || volume.term !== term || volume.atRest === undefined) return changed(set);
    if (volume.primary !== by || !isLeftTo(state, set, by)) return changed(set);
    const obstacle = whyNoEdits(state, set, stack);
    if (obstacle !== undefined) return refused('refused', obstacle);
    const { saved: _saved, ...unsaved } = volume;
    replicatedVolumes.put(c, set, { ...unsaved, revision: volume.revision + 1 });
    return OK;
  },
});

/** The backup `root` has all data of a volume that may still be mounted at rest. It was begun at `revision`. */
export const markSavedAtRest = defineCommand({
  name: 'replication.saved-at-rest',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, revision: Whole(1), root: ChunkIdSchema }),
  apply: (c, { set, id, revision, root }) => {
    const volume = activeVolume(c.state, set);
    if (volume?.id !== id || volume.revision !== revision || volume.atRest === undefined) return changed(set);
    if (newestBackup(c.state.dataSets.get(set))?.root !== root) return changed(set);
    replicatedVolumes.put(c, set, { ...volume, saved: { term: volume.term, root } });
    return OK;
  },
});

import { Type } from 'typebox';
import { ownerOf } from '#core/state/apply-data.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import {
  activeVolume,
  CopyList,
  DAMAGE_VERSION,
  discardVolume,
  MAX_LISTED_COPIES,
  RandomIdSchema,
  replicatedVolumes,
  reusableVolume,
  VolumeDamage,
  type VolumeRecord,
} from '#core/state/replicated-volumes.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { MACHINE_AWAY } from './members.ts';

// The commands that change a volume's record. Each names the id and the revision or term that it expects.

export const SetSchema = Type.Unsafe<DataSetId>(Str(128));

/** The machine that the slot is assigned to. */
export function assignedTo(state: ClusterState, set: DataSetId): NodeId | undefined {
  const slotState = ownerOf(state, set)?.slot.state;
  return slotState?.kind === 'assigned' ? slotState.node : undefined;
}

export const changed = (set: DataSetId) => refused('stale', `the replicated volume of ${set} has changed meanwhile`);
const notHere = (set: DataSetId) => refused('stale', `${set} is not assigned to this machine`);
const epochIdIn = (state: ClusterState): string => state.cluster?.epochId ?? '';

/** Whether a machine may restore the volume in place: it has the slot, or has mounted the volume at rest. */
const mayRestore = ({ state, by }: Change, set: DataSetId, { atRest, primary }: VolumeRecord): boolean =>
  (assignedTo(state, set) ?? (atRest && primary)) === by;

/** No replica has used it since it was filled, or since its last backup. */
const holdsOnlyBackups = (state: ClusterState, set: DataSetId, { active, saved, term }: VolumeRecord): boolean =>
  active === undefined || (saved?.term === term && reusableVolume(state, set) !== undefined);

function putMembers(c: Change, set: DataSetId, volume: VolumeRecord, inSync: readonly NodeId[], reason: string): void {
  const left = volume.inSync.filter((node) => !inSync.includes(node));
  const stale = [...volume.stale.filter((node) => !inSync.includes(node)), ...left].slice(-MAX_LISTED_COPIES);
  replicatedVolumes.put(c, set, { ...volume, revision: volume.revision + 1, inSync: [...inSync], stale });
  // A move or a drain may be waiting for this copy, and the master looks only at tasks that have changed.
  const owner = ownerOf(c.state, set);
  if (owner !== undefined) c.tasks.add(owner.task.id);
  const copyOn = (node: NodeId): string => `${set}: the copy on ${peerName(c.state, node)}`;
  for (const node of left) addEvent(c, 'replication.dropped', set, `${copyOn(node)} is no longer in sync: ${reason}`);
  for (const node of inSync)
    if (!volume.inSync.includes(node)) addEvent(c, 'replication.in-sync', set, `${copyOn(node)} is in sync`);
}

/**
 * Begins a volume whose only copy is on the proposer: an empty one, unless another is active, or after a forced recovery the
 * proposer's copy of `parent`. The records of the old epoch may have been behind, so its other copies must never be overwritten.
 */
export const createVolume = defineCommand({
  name: 'replication.create',
  schema: Closed({
    set: SetSchema,
    id: RandomIdSchema,
    mountId: RandomIdSchema,
    parent: Type.Optional(RandomIdSchema),
  }),
  apply: (c, { set, id, mountId, parent }) => {
    const { state, by } = c;
    const before = replicatedVolumes.get(state, set);
    if (assignedTo(state, set) !== by) return notHere(set);
    if (before?.id === id) return changed(set);
    if (parent === undefined ? activeVolume(state, set) : before?.id !== parent || !before.inSync.includes(by))
      return changed(set);
    if (before === undefined && replicatedVolumes.all(state).size >= LIMITS.dataSets)
      return refused('limit', `there are ${LIMITS.dataSets} replicated volumes already; remove some first`);
    if (before !== undefined && parent === undefined && holdsOnlyBackups(state, set, before)) discardVolume(c, set);
    const inherited = parent === undefined ? {} : { parent, ...(before?.active && { active: before.active }) };
    // The copy of `parent` keeps its header, and refuses a primary of an earlier term.
    const term = parent !== undefined && logHasReached(state, 12) ? (before?.term ?? 0) + 1 : 1;
    const first = { term, revision: 1, primary: by, inSync: [by], stale: [], checkpoint: 0 };
    replicatedVolumes.put(c, set, { id, mountId, epochId: epochIdIn(state), ...first, ...inherited });
    return OK;
  },
});

/**
 * Makes the proposer the primary of the next term, without the members in `drop`. A new mount needs the slot. A restarted volume
 * server continues its mount, which no other primary can have followed.
 */
export const openVolume = defineCommand({
  name: 'replication.open',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, revision: Whole(1), mountId: RandomIdSchema, drop: CopyList }),
  apply: (c, { set, id, revision, mountId, drop }) => {
    const { state, by } = c;
    const volume = replicatedVolumes.get(state, set);
    if (volume?.id !== id || volume.revision !== revision) return changed(set);
    if (!volume.inSync.includes(by)) return refused('refused', `this machine has no in-sync copy of ${set}`);
    const continues = volume.mountId === mountId && volume.primary === by;
    if ((assignedTo(state, set) ?? (continues ? by : undefined)) !== by) return notHere(set);
    if (volume.epochId !== epochIdIn(state)) return changed(set);
    const inSync = volume.inSync.filter((node) => node === by || !drop.includes(node));
    const reason = logHasReached(state, 11) ? MACHINE_AWAY : 'its machine was lost';
    const { atRest: _atRest, ...forReplica } = volume;
    putMembers(
      c,
      set,
      { ...(continues ? volume : forReplica), term: volume.term + 1, primary: by, mountId },
      inSync,
      reason,
    );
    return OK;
  },
});

/** The primary changes the members. Once the slot is assigned elsewhere it may not, because it could drop its successor. */
export const changeMembers = defineCommand({
  name: 'replication.members',
  schema: Closed({
    set: SetSchema,
    id: RandomIdSchema,
    term: Whole(1),
    revision: Whole(1),
    inSync: CopyList,
    checkpoint: Whole(),
    reason: Str(512),
  }),
  apply: (c, { set, id, term, revision, inSync, checkpoint, reason }) => {
    const { state, by } = c;
    const volume = replicatedVolumes.get(state, set);
    if (volume?.id !== id || volume.term !== term || volume.revision !== revision) return changed(set);
    if (volume.primary !== by || !inSync.includes(by) || volume.epochId !== epochIdIn(state)) return changed(set);
    if ((assignedTo(state, set) ?? by) !== by) return notHere(set);
    putMembers(c, set, { ...volume, checkpoint: Math.max(checkpoint, volume.checkpoint) }, inSync, reason);
    return OK;
  },
});

/** A member has found its own copy damaged. An entry of 0.3.0 may leave no member; the task then waits for an operator. */
export const withdrawCopy = defineCommand({
  name: 'replication.withdraw',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, revision: Whole(1), reason: Str(512) }),
  apply: (c, { set, id, revision, reason }) => {
    const volume = replicatedVolumes.get(c.state, set);
    if (volume?.id !== id || volume.revision !== revision) return changed(set);
    // Before that version only the slot's holder may.
    if (assignedTo(c.state, set) !== c.by && !logHasReached(c.state, DAMAGE_VERSION)) return notHere(set);
    const others = volume.inSync.filter((node) => node !== c.by);
    putMembers(c, set, volume, others, reason);
    return OK;
  },
});

/** The primary of `term`, or the last member, says what is damaged. Null: nothing is any more. */
export const reportDamage = defineCommand({
  name: 'replication.damage',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, term: Whole(1), damage: Null(VolumeDamage) }),
  apply: (c, { set, id, term, damage }) => {
    const volume = replicatedVolumes.get(c.state, set);
    if (volume?.id !== id || volume.term !== term || !volume.inSync.includes(c.by)) return changed(set);
    const { damage: before, ...rest } = volume;
    replicatedVolumes.put(c, set, { ...rest, ...(damage && { damage }) });
    if (damage !== null && damage.reason !== before?.reason)
      addEvent(c, 'replication.damaged', set, `${set}: ${damage.reason}`);
    if (damage === null && before !== undefined) addEvent(c, 'replication.repaired', set, `${set}: no damage is left`);
    return OK;
  },
});

/** Only adds an event. */
export const noteRestart = defineCommand({
  name: 'replication.restart',
  schema: Closed({ set: SetSchema, cause: Str(512) }),
  apply: (c, { set, cause }) => {
    if (replicatedVolumes.get(c.state, set)?.primary !== c.by) return changed(set);
    addEvent(
      c,
      'replication.restarted',
      set,
      `${set}: the task is restarted on ${peerName(c.state, c.by)} because ${cause}`,
    );
    return OK;
  },
});

/** The volume has been filled, and from now on the slot continues from it. */
export const activateVolume = defineCommand({
  name: 'replication.activate',
  schema: Closed({ set: SetSchema, mountId: RandomIdSchema, chosen: Str(256) }),
  apply: (c, { set, mountId, chosen }) => {
    const volume = replicatedVolumes.get(c.state, set);
    if (volume?.mountId !== mountId) return changed(set);
    if (!mayRestore(c, set, volume)) return notHere(set);
    const { base: _base, ...filled } = volume;
    replicatedVolumes.put(c, set, { ...filled, active: { chosen } });
    return OK;
  },
});

/** An operator has chosen a backup, and the backup or branch `base` has all data of the mounted volume, which may now be overwritten. */
export const deactivateVolume = defineCommand({
  name: 'replication.deactivate',
  schema: Closed({ set: SetSchema, mountId: RandomIdSchema, base: ChunkIdSchema }),
  apply: (c, { set, mountId, base }) => {
    const volume = reusableVolume(c.state, set);
    if (volume?.mountId !== mountId) return changed(set);
    if (!mayRestore(c, set, volume)) return notHere(set);
    const { active: _active, saved: _saved, ...unused } = volume;
    replicatedVolumes.put(c, set, { ...unused, base });
    return OK;
  },
});

/** The primary of `term` has unmounted the volume, and the backup `root` has all of its data. */
export const markSaved = defineCommand({
  name: 'replication.saved',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, term: Whole(1), root: ChunkIdSchema }),
  apply: (c, { set, id, term, root }) => {
    const volume = replicatedVolumes.get(c.state, set);
    if (volume?.id !== id || volume.term !== term) return changed(set);
    replicatedVolumes.put(c, set, { ...volume, saved: { term, root } });
    return OK;
  },
});

/** The volume holds nothing that is not in a backup, and the slot continues without replication. */
export const retireVolume = defineCommand({
  name: 'replication.retire',
  schema: Closed({ set: SetSchema, id: RandomIdSchema, term: Whole(1), isSaved: Type.Boolean() }),
  apply: (c, { set, id, term, isSaved }) => {
    const volume = replicatedVolumes.get(c.state, set);
    if (volume?.id !== id || volume.term !== term) return changed(set);
    if (assignedTo(c.state, set) !== c.by) return notHere(set);
    if (!isSaved && activeVolume(c.state, set) !== undefined) return changed(set);
    if (isSaved || volume.active === undefined) discardVolume(c, set);
    else replicatedVolumes.delete(c, set);
    return OK;
  },
});

/** Data leaves a replicated volume through a backup, which an exclusive replica takes when it starts. */
export function checkVolumeAccess(state: ClusterState, _id: TaskId, spec: TaskSpec): Refusal | undefined {
  if (replicatedVolumes.all(state).size === 0 || (spec.backup !== undefined && isExclusive(spec))) return undefined;
  for (let slot = 0; slot < spec.replicas; slot++)
    if (replicatedVolumes.get(state, dataSetOf(spec.name, slot))?.active !== undefined)
      return refused(
        'refused',
        `the data of ${spec.name} is in a replicated volume, which needs backup and onPartition: stop. Run it once with those and replication: none, or delete the data`,
      );
  return undefined;
}

import { type Static, Type } from 'typebox';
import { type BackupRecord, type DataSetId, type DataSetRecord, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { formatGeneration } from '#model/generation.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import { defineRecord } from './descriptors.ts';
import type { Change, ClusterState } from './types.ts';

// Records of replicated volumes, whose primary machine sends every write to the other copies. features/data/replication has
// the commands and the safety argument.

export const MAX_LISTED_COPIES = 8;
export const RandomIdSchema = Type.String({ pattern: '^[0-9a-f]{32}$' });
export const CopyList = Type.Array(NodeIdSchema, { maxItems: MAX_LISTED_COPIES });

/** First records version that has a volume's `damage`. */
export const DAMAGE_VERSION = 10;
/** First records version in which a restore keeps a volume and changes only what differs. */
export const IN_PLACE_VERSION = 13;
/** First records version in which `backup.commit` names the volume that it was taken from. */
export const BACKUP_VOLUME_VERSION = 15;

/** `nodes`: the members whose damage is being repaired. Without it, no member has a good version of some data. */
export const VolumeDamage = Closed({ nodes: Type.Optional(CopyList), reason: Str(512) });
export type VolumeDamage = Static<typeof VolumeDamage>;

const VolumeRecordSchema = Closed({
  /** Names one history of blocks. Copies with different ids are never compared or overwritten. */
  id: RandomIdSchema,
  /** The id that the primary's copy had before a forced recovery of the cluster. */
  parent: Type.Optional(RandomIdSchema),
  epochId: Str(128),
  /** Rises each time that a primary opens the volume. */
  term: Whole(1),
  /** Rises with every change of `term` or `inSync`. A change names the revision that it expects. */
  revision: Whole(1),
  primary: NodeIdSchema,
  /** Names the primary's mount. */
  mountId: RandomIdSchema,
  /** Each of these machines has every acknowledged flush on disk. */
  inSync: CopyList,
  /** Machines that were in sync before, most recent last. They need only what has changed. */
  stale: CopyList,
  /** A copy that has not reached this period comes from a disk that was rolled back. */
  checkpoint: Whole(),
  /** The backup that had all of its data when it was unmounted in that term, or has had it since its last edit at rest. */
  saved: Type.Optional(Closed({ term: Whole(1), root: ChunkIdSchema })),
  /** No replica runs in this term. `copies`: the members that it had when the last one stopped. Since version 15. */
  atRest: Type.Optional(Closed({ copies: Whole(1) })),
  /** While it is set, no copy of the volume is deleted. */
  damage: Type.Optional(VolumeDamage),
  /** Absent while the volume is being filled from a backup. `chosen` names the last backup that an operator chose for it. */
  active: Type.Optional(Closed({ chosen: Str(256) })),
  /** Set in place of `active` while it is restored in place: the backup that had all of its data before. */
  base: Type.Optional(ChunkIdSchema),
});
export type VolumeRecord = Static<typeof VolumeRecordSchema>;

/** By data set. */
export const replicatedVolumes = defineRecord({
  prefix: 'replicated-volume',
  schema: VolumeRecordSchema,
  restorable: true,
});

/** By id: volumes whose copies may be deleted. A copy of any other unknown volume is saved as a branch first. */
export const discardedVolumes = defineRecord({
  prefix: 'discarded-volume',
  schema: Closed({ index: Whole() }),
});

/** While an entry of the trash is open, the volume goes there and its copies stay. */
export function discardVolume(change: Change, set: string): void {
  const volume = replicatedVolumes.get(change.state, set);
  if (volume === undefined) return;
  replicatedVolumes.delete(change, set);
  if (change.trash === undefined) discardCopies(change, volume.id);
}

export function discardCopies(change: Change, id: string): void {
  discardedVolumes.put(change, id, { index: change.index });
  const all = discardedVolumes.all(change.state);
  if (all.size <= LIMITS.dataSets) return;
  const [oldest] = [...all].sort(([a, x], [b, y]) => x.index - y.index || (a < b ? -1 : 1));
  if (oldest !== undefined) discardedVolumes.delete(change, oldest[0]);
}

/** Discards all of a task's volumes, including those that have no backup yet and so no data set. */
export function discardVolumesOf(change: Change, taskName: string): void {
  const sets = [...replicatedVolumes.all(change.state).keys()] as DataSetId[];
  for (const set of sets.filter((one) => partsOfDataSet(one).taskName === taskName).sort()) discardVolume(change, set);
}

/** Identifies an operator's choice of a backup. Empty for any other backup. */
export const choiceOf = (
  backup: Pick<BackupRecord, 'chosen' | 'root' | 'generation' | 'sequence'> | undefined,
): string => (backup?.chosen ? `${backup.root} ${formatGeneration(backup.generation)} ${backup.sequence}` : '');

/**
 * The volume, if it has the data that the slot must continue from. Otherwise the newest backup has: the volume does not
 * exist, is still being filled, or an operator has chosen a backup since.
 */
export function activeVolume(state: ClusterState, set: DataSetId): VolumeRecord | undefined {
  const volume = replicatedVolumes.get(state, set);
  if (volume?.active === undefined) return undefined;
  const choice = choiceOf(newestBackup(state.dataSets.get(set)));
  return choice === '' || choice === volume.active.chosen ? volume : undefined;
}

/**
 * The volume, if an operator has chosen a backup and a member can restore that in place. The backup is the slot's data meanwhile,
 * so any other machine may still make a new volume from it.
 */
export function reusableVolume(state: ClusterState, set: DataSetId): VolumeRecord | undefined {
  const volume = replicatedVolumes.get(state, set);
  if (volume === undefined || !logHasReached(state, IN_PLACE_VERSION)) return undefined;
  if (volume.damage !== undefined || volume.epochId !== (state.cluster?.epochId ?? '')) return undefined;
  const isSuperseded = volume.active !== undefined && activeVolume(state, set) === undefined;
  return isSuperseded || volume.base !== undefined ? volume : undefined;
}

/** Whether the slot's volume may hold more than its newest backup. */
export function hasUnsavedWrites(state: ClusterState, set: DataSetId): boolean {
  const volume = activeVolume(state, set);
  return volume !== undefined && !isSavedIn(volume, state.dataSets.get(set));
}

/** Whether the set's newest backup was taken from the volume as it was last unmounted. */
export const isSavedIn = ({ saved, term }: VolumeRecord, set: DataSetRecord | undefined): boolean =>
  saved?.term === term && saved.root === newestBackup(set)?.root;

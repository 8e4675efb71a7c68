import { type BackupRecord, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import { MEMBER_VOLUMES, unprotectedPaths } from '#model/image-volumes.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { needsShare } from '#model/shares.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { DataPlaces } from '../scheduling/types.ts';
import { lastHolder } from './apply-slots.ts';
import { groupOwner } from './groups.ts';
import { pinningPaths } from './host-pins.ts';
import { activeVolume, IN_PLACE_VERSION, replicatedVolumes, reusableVolume } from './replicated-volumes.ts';
import type { ClusterState } from './types.ts';

// Finds where a slot's data is, and so where it may start. Reads only the records; the caller checks liveness.

/** The slot continues from the newest backup, on any machine. */
interface InBackup {
  readonly kind: 'backup';
  readonly newest: BackupRecord | undefined;
}

/** The slot continues only on a machine with an in-sync copy of its replicated volume. */
interface InVolume {
  readonly kind: 'replicated';
  readonly newest: BackupRecord | undefined;
  /** The machines on which the slot may start. */
  readonly inSync: readonly NodeId[];
  /** The subset of `inSync` that is not known to be damaged. Only these are reported as in sync. */
  readonly intact: readonly NodeId[];
  /** The volume is that of its group's owner, whose placement the slot follows. */
  readonly isShared: boolean;
}

/** Its only data is on shares. The slot continues on any machine that has them. */
interface OnShares {
  readonly kind: 'shared';
}

export type DataLocation = {
  /** Mount paths whose data exists on one machine only, and stays there if the slot moves. Empty unless the kind is `none`. */
  readonly leftBehind: readonly string[];
  /** For ranking machines. Undefined without a backup policy of its own. */
  readonly places: DataPlaces | undefined;
} & ({ readonly kind: 'none' } | InBackup | InVolume | OnShares);

const NO_PATHS: readonly string[] = [];
const NO_DATA: DataLocation = { kind: 'none', leftBehind: NO_PATHS, places: undefined };

const isOnlyOnShares = (spec: TaskSpec): boolean =>
  (spec.shares !== undefined || spec.binds?.some(needsShare) === true) && pinningPaths(spec).length === 0;

/** `leftBehind` is the same for all slots of a task. A task without a backup policy cannot have a volume of its own. */
export function dataLocation(
  state: ClusterState,
  task: TaskRecord,
  slot: SlotRecord | undefined = task.slots[0],
): DataLocation {
  const { name, group, backup, volumes } = task.spec;
  // The data of a test stack is meant to be lost.
  if (isInTestStack(task.spec)) return NO_DATA;
  if (backup !== undefined) {
    const stored = dataSetLocation(state, dataSetOf(name, slot?.slot ?? 0));
    return { ...stored, leftBehind: NO_PATHS, places: slot && placesOf(state, task, slot, stored.newest) };
  }
  if (group !== undefined) {
    const set = dataSetOf(group, 0);
    const stored = dataSetLocation(state, set);
    if (stored.kind === 'replicated') return { ...stored, isShared: true, leftBehind: NO_PATHS, places: undefined };
    // The volume will be filled again from the backup that an operator has chosen.
    const { active, base } = replicatedVolumes.get(state, set) ?? {};
    if (active !== undefined || base !== undefined) return NO_DATA;
    const owner = groupOwner(state, task.spec)?.spec;
    if (owner?.backup !== undefined && owner.volumes.some((volume) => volume.name === MEMBER_VOLUMES)) return NO_DATA;
  }
  const leftBehind = volumes.length === 0 && task.imageVolumes === undefined ? NO_PATHS : unprotectedPaths(task);
  if (leftBehind.length > 0) return { kind: 'none', leftBehind, places: undefined };
  return isOnlyOnShares(task.spec) ? { ...NO_DATA, kind: 'shared' } : NO_DATA;
}

/** Like `dataLocation`, but by data set (`NAME.SLOT`), so it also works for removed and planned tasks. */
export function dataSetLocation(state: ClusterState, set: DataSetId): InBackup | InVolume {
  const newest = newestBackup(state.dataSets.get(set));
  const volume = activeVolume(state, set);
  if (volume === undefined) return { kind: 'backup', newest };
  const { inSync, damage } = volume;
  const intact = damage === undefined ? inSync : inSync.filter((node) => damage.nodes?.includes(node) === false);
  return { kind: 'replicated', newest, inSync, intact, isShared: false };
}

function placesOf(
  state: ClusterState,
  task: TaskRecord,
  slot: SlotRecord,
  newest: BackupRecord | undefined,
): DataPlaces {
  const inPlace = newest?.chosen && restoresInPlaceOn(state, task, slot);
  const places = {
    ...(inPlace && { inPlace }),
    ranLast: ranLast(task, slot, newest),
    holders: newest?.holders ?? [],
    sizeBytes: newest?.sizeBytes ?? 0,
  };
  if (newest?.chosen && places.ranLast === undefined) return { ...places, replacedOn: lastHolder(task, slot) };
  // The slot moved and has not been backed up since, so its previous machine still has the data restored.
  const hasMoved = newest !== undefined && !newest.chosen && newest.source !== places.ranLast;
  return hasMoved ? { ...places, ahead: newest.source } : places;
}

/** The machines that have the data which an operator has replaced. */
function restoresInPlaceOn(state: ClusterState, task: TaskRecord, slot: SlotRecord): readonly NodeId[] | undefined {
  if (task.spec.replication !== undefined) return reusableVolume(state, dataSetOf(task.spec.name, slot.slot))?.inSync;
  const last = logHasReached(state, IN_PLACE_VERSION) ? lastHolder(task, slot) : undefined;
  return last && [last];
}

/** The machine whose data is usable as it is: it ran the last generation, and no operator chose other data. */
function ranLast(task: TaskRecord, slot: SlotRecord, newest: BackupRecord | undefined): NodeId | undefined {
  const ofLast = newest !== undefined && sameGeneration(newest.generation, slot.generation);
  if (ofLast && newest.chosen) return undefined;
  return lastHolder(task, slot) ?? (ofLast ? newest.source : undefined);
}

import { groupOwner } from '#core/state/groups.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { sameValue } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { lastingBranches } from '#core/state/undo-points.ts';
import type { DataSetId } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { SAFE_ROLLBACK_VERSION } from '#model/first-check.ts';
import { writtenHostPaths } from '#model/host-access.ts';
import { replacesImage } from '#model/image-pin.ts';
import { repositoryOf } from '#model/image-reference.ts';
import { volumesOf } from '#model/image-volumes.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskRecord } from '#model/records.ts';
import { withoutRememberedShares, writtenShares } from '#model/shares.ts';
import { isAddedOwner, ownMounts } from '#model/task-mounts.ts';
import { RESOURCE_FIELDS } from '#model/task-resources.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { heldSlots, histories, type Rollout } from '../model.ts';
import { historyOf, revisionOf, specOf } from './history.ts';

// Which data a task writes, and which changes of the task may convert it.

/** Settings that cannot make a program store its data differently. Any other may: a variable can select a version. */
const OPERATIONAL_FIELDS: ReadonlySet<string> = new Set<keyof TaskSpec>([
  ...RESOURCE_FIELDS,
  'cgroupParent',
  ...(['cpus', 'cpuset', 'memoryBytes', 'reservations', 'pidsLimit', 'shmSize', 'ulimits', 'logging'] as const),
  ...(['ports', 'expose', 'networks', 'labels', 'healthCheck', 'imageHealthCheck', 'dependsOn', 'job'] as const),
  'preStop',
  'macAddress',
  'containerName',
  ...(['restart', 'update', 'autoRemove', 'stopSignal', 'stopSignalExplicit', 'stopGraceMs', 'oomScoreAdj'] as const),
  'onUnhealthy',
  ...(['replicas', 'mode', 'maxReplicasPerNode', 'constraints', 'priority', 'onPartition', 'onNodeLoss'] as const),
  ...(['backup', 'noBackup', 'replication', 'noReplication', 'imagePins', 'domains', 'publishOn', 'runsWith'] as const),
]);
/** One for the newest backup, and one for what the failed replica wrote after it. */
const BRANCHES_NEEDED = 2;

const programOf = (spec: TaskSpec): object =>
  Object.fromEntries(
    Object.entries({ ...spec, ...(spec.binds && { binds: withoutRememberedShares(spec.binds) }) }).filter(
      ([field]) => !OPERATIONAL_FIELDS.has(field),
    ),
  );

/** The paths at which the task writes data that a replica of `reader` would find. */
export function writtenPaths(task: TaskRecord, reader: TaskSpec): string[] {
  const { spec } = task;
  if (isAddedOwner(spec)) return [];
  const read = volumesOf({ ...task, spec: reader }).map(({ name }) => name);
  const volumes = volumesOf(task).filter(({ name, readOnly }) => !readOnly && read.includes(name));
  const keepsOwnFiles = reader.backup && (reader.runtime === 'process' || reader.backup.what?.includes('layer'));
  return [
    ...volumes.map(({ path }) => path),
    ...(reader.binds === undefined ? [] : writtenHostPaths(spec)),
    ...(reader.shares === undefined ? [] : writtenShares(spec)),
    ...(keepsOwnFiles ? ['.'] : []),
  ];
}

export const writesData = (task: TaskRecord): boolean => writtenPaths(task, task.spec).length > 0;

/** The paths that the task writes and that no backup holds. */
export function uncoveredPaths(state: ClusterState, task: TaskRecord): string[] {
  const written = writtenPaths(task, task.spec);
  if (isOffsiteOnly((groupOwner(state, task.spec) ?? task).spec)) return written;
  const paths = [...writtenHostPaths(task.spec), ...writtenShares(task.spec), ...dataLocation(state, task).leftBehind];
  return paths.filter((path) => written.includes(path));
}

export const lacksRoomForBranches = (state: ClusterState, set: DataSetId): boolean =>
  lastingBranches(state, state.dataSets.get(set)).length + BRANCHES_NEEDED > LIMITS.branchesPerSet;

/** Whether the task may store its data differently than `old` did. */
export const changesProgram = (old: TaskSpec, { spec }: TaskRecord): boolean =>
  replacesImage(old, spec) || !sameValue(programOf(old), programOf(spec));

/** Whether the new version, once it runs, may leave data of its own that the revision to return to cannot use. */
export function putsDataAtRisk(state: ClusterState, task: TaskRecord, { fallback }: Rollout): boolean {
  const old = specOf(state, task, fallback);
  if (old === undefined || !logHasReached(state, SAFE_ROLLBACK_VERSION)) return false;
  return writtenPaths(task, old).length > 0 && changesProgram(old, task);
}

/** A migration is often run by hand with the new image, so the backup from before the update may be converted already. */
export function noteOtherVersion(change: Change, task: TaskRecord, own: TaskSpec, oneOff: TaskSpec): void {
  const isSameProgram =
    oneOff.oneOff?.service === own.service || repositoryOf(oneOff.image) === repositoryOf(own.image);
  const isOtherVersion = oneOff.image !== own.image || replacesImage(own, oneOff);
  const writesVolume = ownMounts(oneOff).some(
    ({ name, readOnly }) => !readOnly && own.volumes.some((one) => one.name === name),
  );
  if (!isSameProgram || !isOtherVersion || !writesVolume) return;
  const history = historyOf(change.state, task).map((one) =>
    one.revision === revisionOf(task) ? { otherVersionAt: change.at, ...one } : one,
  );
  histories.put(change, task.id, history);
}

export function releasedSlots(task: TaskRecord): number[] {
  const held = heldSlots(task);
  return task.slots.map(({ slot }) => slot).filter((slot) => !held.includes(slot));
}

import { CHAIN_LABEL } from '#model/chain-label.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { writtenDataBinds } from '#model/host-path-backups.ts';
import type { TaskRecord } from '#model/records.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import { holdsSharedVolumes } from '#model/shared-volumes.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { DEFAULT_BACKUP } from '#model/task-document-backup.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import {
  DEFAULT_REPLICATION,
  PROTECTION_VERSION,
  REPLICATED_BACKUP_EVERY_MS,
  replicationIssues,
} from '#model/task-replication.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { jobOf } from './preemption.ts';
import type { ClusterState } from './types.ts';

// Decides how volumes are protected when their owner has said nothing. It applies to a new task, to one whose image turns out to
// declare volumes, and to one that exists already.

export const REPLICATION_SETTING = 'cluster.replication';

/** Whether the owner accepts a failover from a backup. With `onPartition: keep`, any side of a partition starts from one. */
export const isReplicationOff = (state: ClusterState, spec: TaskSpec): boolean =>
  spec.noReplication === true ||
  state.settings.get(REPLICATION_SETTING) === 'none' ||
  (spec.onPartition === 'keep' && spec.backup !== undefined && ownDataVolumes(spec).length > 0);

/** Leaves out group members, whose data is their owner's, and tasks that are temporary or keep separate data on each machine. */
export const mayOwnLastingData = (spec: TaskSpec): boolean =>
  spec.group === undefined &&
  spec.mode !== 'global' &&
  !(spec.oneOff || spec.autoRemove || spec.managed || isInTestStack(spec) || holdsSharedVolumes(spec)) &&
  spec.labels[CHAIN_LABEL] === undefined;

/** Whether the defaults of this file apply to an existing task. */
export const ownsLastingVolumes = (state: ClusterState, task: TaskRecord): boolean =>
  (task.imageVolumes !== undefined || ownDataVolumes(task.spec).length > 0) &&
  mayOwnLastingData(task.spec) &&
  clusterSupports(state, PROTECTION_VERSION) &&
  jobOf(state, task.id) === undefined;

/** Declared volumes have backups unless the document turns them off. */
const isBackupOff = (spec: TaskSpec): boolean =>
  spec.backup === undefined && (spec.noBackup === true || ownDataVolumes(spec).length > 0);

/** Records that a task without backups is to get none, where that would not be evident. */
export function withoutDefaultBackup(state: ClusterState, spec: TaskSpec): TaskSpec {
  const hasDefault = mayOwnLastingData(spec) ? !isBackupOff(spec) : writtenDataBinds(spec).length > 0;
  const mayGetThem = spec.runtime === 'docker' && hasDefault;
  return mayGetThem && clusterSupports(state, PROTECTION_VERSION) ? { ...spec, noBackup: true } : spec;
}

/**
 * The spec of a task that has volumes, with backups, one writer and replication, as far as its settings allow those.
 * `canReplicate`: whether the machines could run the replicated spec. Returns `spec` itself if nothing is to be added.
 */
export function withDefaultProtection(
  state: ClusterState,
  spec: TaskSpec,
  canReplicate: (replicated: TaskSpec) => boolean,
): TaskSpec {
  if (spec.replication !== undefined || !mayOwnLastingData(spec) || isBackupOff(spec)) return spec;
  const backup = { ...DEFAULT_BACKUP, tiers: DEFAULT_TIERS };
  const replicated: TaskSpec = {
    ...spec,
    backup: spec.backup ?? { ...backup, everyMs: REPLICATED_BACKUP_EVERY_MS },
    replication: DEFAULT_REPLICATION,
    onPartition: 'stop',
  };
  if (!isReplicationOff(state, spec) && replicationIssues(replicated).length === 0 && canReplicate(replicated))
    return replicated;
  return spec.backup === undefined ? { ...spec, backup, onPartition: 'stop' } : spec;
}

import { backupDocumentOf } from './task-document-backup.ts';
import { writtenHostPaths } from './host-access.ts';
import { withoutPins } from './image-pin.ts';
import { replicationDocumentOf } from './task-document-replication.ts';
import type { TaskDocument } from './task-document-schema.ts';
import type { TaskSpec } from './task-spec.ts';
import { usesImageStopSignal } from './stop-signal.ts';
import { healthDocumentOf } from './task-document-health.ts';
import { updateDocumentOf } from './update-policy.ts';
import { writesSharedStorage } from './shares.ts';
import { ownDataVolumes } from './task-mounts.ts';

/**
 * A task document that reads as this spec again (`parseTaskDocument`), every default written out: what is kept for years is what
 * people write, whose words later releases know.
 */
export function documentOf(spec: TaskSpec): TaskDocument {
  const {
    image,
    command,
    args,
    workdir,
    user,
    healthCheck,
    imageHealthCheck,
    stopSignal,
    stopSignalExplicit,
    backup,
    replication,
    noReplication,
    noBackup,
    onPartition,
    memoryBytes,
    stopGraceMs,
    restart,
    allGpus,
    reservations,
    update,
    cpuset,
    oneOff: _oneOff,
    volumesOnly: _volumesOnly,
    managed: _managed,
    copyOf: _copyOf,
    ...same
  } = withoutPins(spec);
  const { backoffMs, backoffCapMs, ...attempts } = restart;
  // Written out, these defaults would rule out the protection of volumes that its image declares.
  const isUndecided =
    spec.runtime === 'docker' && !backup && !noBackup && !spec.group && ownDataVolumes(spec).length === 0;
  // A member of a group has no policy of its own, and `off` would end the backups of its host paths.
  const leavesBackupOpen = isUndecided || (spec.group !== undefined && !noBackup && writtenHostPaths(spec).length > 0);
  return {
    ...same,
    ...(allGpus ? { gpus: 'all' as const } : {}),
    ...(image === '' ? {} : { image }),
    ...(command.length === 0 ? {} : { command }),
    ...(args.length === 0 ? {} : { args }),
    ...(workdir === '' ? {} : { workdir }),
    ...(user === '' ? {} : { user }),
    ...(cpuset && { cpuset: cpuset.join(',') }),
    ...(update && { update: updateDocumentOf(update) }),
    memory: memoryBytes,
    ...(reservations && { reservations: { cpus: reservations.cpus, memory: reservations.memoryBytes } }),
    stopGrace: `${stopGraceMs}ms`,
    restart: { ...attempts, backoff: `${backoffMs}ms`, backoffCap: `${backoffCapMs}ms` },
    ...(usesImageStopSignal(spec) ? {} : { stopSignal }),
    ...healthDocumentOf(healthCheck, imageHealthCheck),
    ...(leavesBackupOpen ? {} : { backup: backup === undefined ? 'off' : backupDocumentOf(backup) }),
    ...(isUndecided && onPartition === 'keep' && !writesSharedStorage(spec) ? {} : { onPartition }),
    ...(noReplication && { replication: 'none' as const }),
    ...(replication && { replication: replicationDocumentOf(replication) }),
  };
}

import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';
import type { FieldIssue } from './errors.ts';

// Synchronous replication of a task's volumes. See src/features/data/replication/README.md.

/** First records version that has replicated volumes. */
export const REPLICATION_VERSION = 9;

/** First records version that stores a choice of `none`. From it on, a task without that choice never fails over from a backup. */
export const PROTECTION_VERSION = 15;

export const MAX_COPIES = 5;
export const DEFAULT_REPLICATION = { copies: 2, minCopies: 1 } as const;
export const MIN_VOLUME_BYTES = 64 * 1024 ** 2;
export const MAX_VOLUME_BYTES = 8 * 1024 ** 4;

/** A file system may be this much smaller than was asked: its last block group is left out if it would be too small. */
export const SIZE_SLACK_BYTES = 16 * 1024 ** 2;

/** One inode for each block, so files that have any content use up the space first. Volumes of 0.6.0 and earlier have a quarter of that. */
export const BYTES_PER_INODE = 4096;

/** About what a new file system of this size has left for files, after its inode tables, its journal and the kernel's reserve. */
export function usableBytesOf(sizeBytes: number): number {
  const journalBytes = Math.min(128 * 1024 ** 2, Math.max(sizeBytes / 32, sizeBytes < 2 ** 27 ? 2 ** 22 : 2 ** 24));
  return Math.floor(sizeBytes * 0.983 - journalBytes - Math.min(sizeBytes / 50, 2 ** 24));
}

export const ReplicationPolicy = Closed({
  /** Machines that hold the volumes, including the one that runs the task. */
  copies: Type.Integer({ minimum: 2, maximum: MAX_COPIES }),
  /** With fewer copies in sync, a flush waits. */
  minCopies: Type.Integer({ minimum: 1, maximum: MAX_COPIES }),
  /** Size of the file system that holds all of a slot's volumes. Absent: it grows with the disk. */
  sizeBytes: Type.Optional(Type.Integer({ minimum: MIN_VOLUME_BYTES, maximum: MAX_VOLUME_BYTES })),
});
export type ReplicationPolicy = Static<typeof ReplicationPolicy>;

/** Backups no longer bound what a failover loses, so they can be less frequent. */
export const REPLICATED_BACKUP_EVERY_MS = 60_000;

const OR_NONE = 'or set replication to none';

/** The fields of a task's spec that can conflict with replication. */
interface ReplicationFields {
  readonly replication?: ReplicationPolicy;
  readonly backup?: { readonly what?: readonly string[]; readonly history?: string };
  readonly group?: string;
  readonly mode?: string;
  readonly onPartition: 'stop' | 'keep';
  readonly autoRemove?: true;
}

/** What keeps a spec from being replicated as it asks. */
export function replicationIssues(spec: ReplicationFields): FieldIssue[] {
  const { replication, backup, group } = spec;
  if (replication === undefined) return [];
  if (group !== undefined)
    return [{ path: 'replication', message: `set it on ${group}, which owns the volumes of the whole group` }];
  if (spec.mode === 'global')
    return [{ path: 'replication', message: "a global task's data stays on each machine; set replication to none" }];
  const { copies, minCopies } = replication;
  const extra = backup?.what?.findLast((part) => part !== 'volumes');
  const rules: [broken: boolean, path: string, message: string][] = [
    [backup === undefined, 'backup', `cannot be off for a replicated task; keep backups on, ${OR_NONE}`],
    [extra !== undefined, 'backup.what', `${extra} is not replicated, only volumes are; leave it out, ${OR_NONE}`],
    [spec.onPartition !== 'stop', 'onPartition', `a replicated task never runs twice; use stop, ${OR_NONE}`],
    [spec.autoRemove === true, 'autoRemove', `conflicts with replication; leave out autoRemove (--rm), ${OR_NONE}`],
    [
      minCopies > copies,
      'replication.minCopies',
      `expected at most copies (${copies}), found ${minCopies}; lower it, or raise copies`,
    ],
  ];
  return rules.filter(([broken]) => broken).map(([, path, message]) => ({ path, message }));
}

/** Apart from `replicationIssues`, because a document may leave replication to the task's present setting or the cluster's default. */
export function historyIssues({ replication, backup }: ReplicationFields): FieldIssue[] {
  if (backup?.history === undefined || replication !== undefined) return [];
  const message = `${backup.history} needs a replicated volume; set replication to sync, or first run task-org backup policy TASK --history cluster`;
  return [{ path: 'backup.history', message }];
}

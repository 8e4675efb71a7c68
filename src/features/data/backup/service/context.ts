import type { ReadingBudget } from '#core/backup/reading-budget.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { ClientResult } from '#core/peer/types.ts';
import { epochIdOf } from '#core/state/epoch-id.ts';
import type { CheckPart } from '#model/background-checks.ts';
import { type BackupRecord, type DataSetId, newestBackup, type VerifiedRestore } from '#model/backups.ts';
import type { Command, CommandMeta } from '#model/commands.ts';
import type { DiskSpace } from '#model/disk-space.ts';
import type { Generation } from '#model/generation.ts';
import type { Clock } from '#ports/clock.ts';
import type { DataTrees, Extent } from '#ports/data-trees.ts';
import type { LocalData } from '#ports/local-data.ts';
import type { Log } from '#ports/log.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { BackupProgress } from '#ports/task-backups.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { BackgroundGate } from './background-gate.ts';
import type { ReuseChecks } from './reuse-checks.ts';
import type { SetLocks } from './set-locks.ts';
import type { UnconfirmedBackups } from './unconfirmed-backups.ts';

/** The replicated volumes that are mounted on this machine. */
export interface MountedVolumes {
  /** The directory with the set's data. Undefined unless its volume is mounted here and completes flushes. */
  rootOf(set: DataSetId): string | undefined;
  /** The size of its file system, if it is mounted here. */
  sizeBytesOf(set: DataSetId): number | undefined;
  /** Whether the set's application has just started on its volume, and may still be replaying its log. */
  isRecovering(set: DataSetId): boolean;
  /** The volume's id, the period that all later writes belong to, and the ranges of its device that were written in `since` or later. */
  writtenSince(
    set: DataSetId,
    since: number | undefined,
  ): Promise<{ readonly id: string; readonly period: number; readonly written: readonly Extent[] }>;
  /** Backs up what live folders have written to a volume at rest, of which this machine is a member. */
  saveEdits?(set: DataSetId, signal: AbortSignal): Promise<void>;
  /** Flushes and unmounts the set's volume, if it is mounted here. */
  close(set: DataSetId, signal: AbortSignal): Promise<void>;
}

export interface BackupContext {
  readonly peer: Peer;
  readonly propose: (command: Command) => Promise<ClientResult>;
  /** Waits until the local records are current. False if no master answers in time. */
  readonly catchUp: () => Promise<boolean>;
  readonly runtime: (kind: 'docker' | 'process') => Runtime | undefined;
  readonly blobs: BlobService;
  /** `blobs.trees`. */
  readonly trees: DataTrees;
  readonly local: LocalData;
  /** Set if `local` describes the data in a replicated volume, which is below this directory. */
  readonly dataRoot?: string;
  readonly volumes?: MountedVolumes;
  readonly locks: SetLocks;
  /** Absent: no work is postponed. */
  readonly gate?: BackgroundGate;
  readonly budget: ReadingBudget;
  /** Set during the scrub of a standby, which reads only this part. */
  readonly scrubbed?: CheckPart;
  readonly reuse: ReuseChecks;
  readonly unconfirmed: UnconfirmedBackups;
  readonly trials: Map<DataSetId, Promise<VerifiedRestore>>;
  /** Of the backups that take long. */
  readonly progress?: Map<DataSetId, BackupProgress>;
  /** For tests: the time between the checkpoints of a capture. */
  readonly stepMs?: number;
  /** The largest data set that is kept restored here as a standby. */
  readonly standbyBytes: number;
  /** Limits standbys to spare space. `keepFreeBytes` is the setting, where 0 means the default. */
  readonly disk?: { readonly keepFreeBytes: number; readonly statfs: (path: string) => Promise<DiskSpace> };
  readonly clock: Clock;
  readonly log: Log;
}

export const newestOf = ({ peer }: Pick<BackupContext, 'peer'>, set: DataSetId): BackupRecord | undefined =>
  newestBackup(peer.state().dataSets.get(set));

export const epochIdFor = ({ peer }: Pick<BackupContext, 'peer'>, { epoch }: Generation): string =>
  epochIdOf(peer.state().cluster, epoch);

export const commandMeta = ({ peer, clock }: Pick<BackupContext, 'peer' | 'clock'>): CommandMeta => ({
  by: peer.self,
  at: clock.wall(),
});

import { join } from 'node:path';
import type { Reached } from '#core/backup/reading-budget.ts';
import type { DataSetId } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { VolumeStatus, VolumeTimes } from '#model/volume-status.ts';
import type { Route, TakeConnection } from '#ports/fast-route.ts';
import type { Period, Range } from '../core/messages.ts';
import type { CopyPlan, PrimaryState, Proposal } from '../core/primary-state.ts';

// What the agent and its volume server say to each other, as lines of JSON. Both are of one build: the agent replaces any other.

export const controlSocket = (dataDir: string): string => join(dataDir, 'volumes.sock');
export const serverPidFile = (dataDir: string): string => join(dataDir, 'run', 'volume-server.pid');
export const copiesDir = (dataDir: string): string => join(dataDir, 'replicated');
export const mountsDir = (dataDir: string): string => join(dataDir, 'mounts');
export const mountPoint = (dataDir: string, set: DataSetId): string => join(mountsDir(dataDir), set);
/**
 * The directory in a volume that holds the slot's data. Under the mount, a file has this name, so that nothing can create the
 * directory on the machine's own disk while the volume is not mounted.
 */
export const DATA_NAME = 'data';
export const dataRootOf = (dataDir: string, set: DataSetId): string => join(mountPoint(dataDir, set), DATA_NAME);

/** Lets the primary of one term write to this machine's copy. */
export interface Grant {
  readonly set: DataSetId;
  readonly id: string;
  readonly term: number;
}

export interface Offer {
  readonly route: Route;
  readonly key: string;
}

/** What may change within a term. */
export interface MountSettings {
  readonly record: PrimaryState['record'];
  readonly plan: CopyPlan;
  /** Null: as large as the disk. */
  readonly sizeBytes: number | null;
}

export interface OpenRequest extends Grant, MountSettings {
  readonly self: NodeId;
  readonly mountId: string;
  /** `create` formats a new volume. `resume` continues the mount that an earlier server left. */
  readonly mode: 'create' | 'mount' | 'resume';
  /** The id that the copy has on disk, if it has not been renamed yet. */
  readonly parent: string | undefined;
  /** The members that the records list as damaged. */
  readonly damaged: readonly NodeId[];
}

/** Why a file system takes no writes. After `errors`, which include an aborted journal, it is read-only too. */
export type FileSystemFault = 'errors' | 'read-only' | 'full' | 'no-inodes';

export interface DamageView {
  /** Members on which damage was found, until all of their blocks have been checked. */
  readonly suspects: readonly NodeId[];
  /** Set if no copy could repair some blocks. `files` are paths in the file system, as byte strings. */
  readonly lost:
    | { readonly pieces: number; readonly files: readonly string[]; readonly preventsMount: boolean }
    | undefined;
}

/** `damage`: why this machine's copy must not be used. */
export interface CopyIntegrity {
  readonly damage?: string;
}

export interface Writes {
  readonly id: string;
  readonly period: Period;
  readonly written: readonly Range[];
}

export interface MountView {
  readonly set: DataSetId;
  readonly id: string;
  readonly mountId: string;
  readonly term: number;
  /** `orphaned`: an earlier server left it, and it waits for a new term. */
  readonly phase: 'opening' | 'mounted' | 'orphaned' | 'closing';
  /** Its own disk fails or is full. */
  readonly hasDiskError: boolean;
  /** It has to be mounted again to reach the size that it should have. */
  readonly awaitsGrowth: boolean;
  /** In the last second it was read or written in bulk, as by a database that replays its log, and unlike one that commits. */
  readonly hasBulkIo: boolean;
  /** 0.3.0 has mounted it, with sectors of 4 KiB. */
  readonly hasLargeSectors: boolean;
  /** `status.error` describes it. */
  readonly fault: FileSystemFault | 'sync-failed' | undefined;
  /** Undefined while it is not known. */
  readonly damage: DamageView | undefined;
  readonly status: VolumeStatus;
}

export interface ServerCalls {
  /** `build` is the one that the server was started as. Every release must understand this call. */
  hello(
    request: object,
  ): Promise<{ readonly build: string; readonly pid: number; readonly mounts: readonly MountView[] }>;
  /** Resolves when the volume is mounted and every member has been compared or dropped, or the copy is found damaged. */
  open(request: OpenRequest): Promise<CopyIntegrity>;
  /** Checks a copy that nobody has open: its files, and with `readsAll` its blocks too. It must have reached `checkpoint`. */
  inspect(
    request: Omit<Grant, 'term'> & { readonly checkpoint: number; readonly readsAll?: boolean },
  ): Promise<CopyIntegrity & { readonly isInUse?: true }>;
  /** Reads a copy's latest writes into the page cache, until it is written to or opened. */
  prefetch(request: { readonly id: string }): Promise<void>;
  update(request: { readonly set: DataSetId; readonly term: number } & MountSettings): Promise<void>;
  /** Whatever still uses the volume gets I/O errors. With `force` it is not flushed first. */
  close(request: { readonly mountId: string; readonly force: boolean }): Promise<void>;
  /** Closes it too, but resolves once the members have its final state, which may be before the engine lets go of it. */
  handOver(request: { readonly mountId: string }): Promise<void>;
  /** From now on the mount's flushes reach only this machine's disk. For a copy that is no member, once the slot runs elsewhere. */
  detach(request: { readonly mountId: string }): Promise<void>;
  /** Flushes and ends a detached mount. True if it has writes that the other copies lack: its copy then gets another id. */
  setAside(request: { readonly mountId: string }): Promise<boolean>;
  /** Resolves when everything written to the file system so far is on every member. */
  flush(request: { readonly set: DataSetId }): Promise<void>;
  times(request: { readonly set: DataSetId }): Promise<VolumeTimes>;
  /** As in `MountedVolumes`. */
  writtenSince(request: { readonly set: DataSetId; readonly since: Period | undefined }): Promise<Writes>;
  /** Compares every copy that is in sync, and resolves when that is done, with the counts of this pass. */
  scrub(request: { readonly set: DataSetId }): Promise<VolumeStatus>;
  /** Compares the part that follows `doneBytes` of the written extents. Rejects if another comparison is in its way. */
  scrubPart(request: { readonly set: DataSetId; readonly doneBytes: number }): Promise<Reached>;
  /** Returns the key. */
  grant(request: Grant): Promise<string>;
  take: TakeConnection;
  /** Ends any use of a copy whose volume no longer exists, and refuses all primaries from now on. */
  seize(request: { readonly id: string }): Promise<void>;
  /** Deletes a copy. It stays while it is mounted, or while a primary is connected to it. */
  remove(request: { readonly id: string }): Promise<void>;
}

export interface AgentCalls {
  /** The agent's answer also shows that it is responsive. */
  report(request: { readonly mounts: readonly MountView[] }): Promise<void>;
  propose(request: { readonly set: DataSetId; readonly id: string; readonly proposal: Proposal }): Promise<void>;
  offer(request: Grant & { readonly node: NodeId }): Promise<Offer>;
  /** Never rejects. */
  log(request: {
    readonly level: 'info' | 'warn' | 'error';
    readonly fields: object;
    readonly message: string;
  }): Promise<void>;
}

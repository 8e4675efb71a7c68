import type { ChunkId } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { OnBytes } from '#model/progress.ts';
import type { Leased } from '../transfer/chunk-messages.ts';

// The parts of the blob service's interface that concern large snapshots.

export interface LargePush {
  /** The data set. */
  readonly key: string;
  readonly root: ChunkId;
  readonly sizeBytes: number;
  /** Machines that have the chunks that are not here. */
  readonly others?: readonly NodeId[] | undefined;
  /** A task is down meanwhile, so the periodic check of all chunks is postponed. */
  readonly isUrgent?: boolean | undefined;
  /** Asks about every chunk, as the periodic check does. */
  readonly checksAll?: boolean;
  /** It gives a recorded backup a further holder, under a lease that new backups do not replace. */
  readonly isRepair?: boolean;
  readonly onBytes?: ((bytes: number) => void) | undefined;
}

export interface LargeSnapshots {
  isLarge(sizeBytes: number | undefined): sizeBytes is number;
  /**
   * Asks a machine to keep `root` for a day, or to accept the data if there is no snapshot yet. Throws too_large if it has nothing of
   * the data, and less room than `needBytes`.
   */
  lease(to: NodeId, key: string, root: ChunkId | null, needBytes: number, signal: AbortSignal): Promise<Leased>;
  /** Makes the snapshot complete on that machine, which keeps it for a day or until `release`. */
  push(snapshot: LargePush, to: NodeId, signal: AbortSignal): Promise<void>;
  /** Reserves spare space of this machine for the backup of a host path, until `release`. Throws too_large. */
  reserveHere(key: string, bytes: number, signal: AbortSignal): Promise<void>;
  /** Call once the records name these machines as holders. A failure only delays the collection. */
  release(key: string, holders: readonly NodeId[], isRepair?: boolean): void;
  /** Keeps a snapshot on this machine while `work` runs, and for `afterMs` more. */
  keepHere<T>(root: ChunkId, afterMs: number, work: () => Promise<T>): Promise<T>;
}

export interface Steps {
  /** The data set. */
  readonly key: string;
  /**
   * With it, the content goes to these machines and is not stored here. They must have accepted a lease or hold a backup of the
   * set. One that fails is removed. Nothing confirms that they have all of the snapshot: `large.push` does that.
   */
  readonly receivers?: Set<NodeId> | undefined;
  readonly onProgress?: OnBytes;
  /** The total for `onProgress` until a step has counted it. Without it, the first step shows no progress. */
  readonly expectedBytes?: number | undefined;
  /** Default: 15 s. */
  readonly stepMs?: number | undefined;
}

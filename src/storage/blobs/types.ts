import type { Peer } from '#core/peer/peer.ts';
import type { ChunkId, DataPart } from '#model/backups.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { OnProgress } from '#model/progress.ts';
import type { ChunkStore, StoredBytes } from '#ports/chunk-store.ts';
import type { Clock } from '#ports/clock.ts';
import type { Capture, CaptureRequest, DataTrees } from '#ports/data-trees.ts';
import type { Log } from '#ports/log.ts';
import type { ChunkExchange, Content } from '../transfer/chunk-exchange.ts';
import type { LargeSnapshots, Steps } from './large-types.ts';
import type { SpaceKeeper } from './space-keeper.ts';

export interface BlobService
  extends Collector,
    Pick<ChunkStore, 'usage' | 'scrub'>,
    Pick<ChunkExchange, 'read' | 'push'> {
  /** Captures, restores and reads snapshots in the local store. A read fetches a damaged chunk again and continues. */
  readonly trees: DataTrees;
  /** Captures directories as a snapshot, then calls `keepCopies`. */
  put(request: CaptureRequest, placement: Placement, signal: AbortSignal): Promise<Capture & { holders: NodeId[] }>;
  /**
   * Like `put` for data that nothing writes, but needs no local space: it reads all of the data, and sends the holders what they lack.
   * This machine is not among them. `onProgress` is called whenever they have confirmed more.
   */
  readonly putRemotely:
    | ((
        parts: readonly DataPart[],
        placement: Placement & { readonly minFreeBytes?: number },
        signal: AbortSignal,
        onProgress?: () => void,
      ) => Promise<Capture & { holders: NodeId[] }>)
    | undefined;
  /** Makes the blob complete in the local store. Returns the bytes fetched. Throws not_found if no reachable machine has a chunk. */
  get(blob: StoredBlob, signal: AbortSignal, onBytes?: (bytes: number) => void): Promise<number>;
  /** Like `get`, without the content of files. */
  getIndex(snapshot: StoredSnapshot, signal: AbortSignal): Promise<void>;
  /** The size of these chunks in the local store, estimated from a sample. */
  storedBytes(ids: readonly ChunkId[], signal: AbortSignal): Promise<number>;
  readonly large: LargeSnapshots;
  /** Makes room on this machine's disks, in the chunk store and outside it. */
  readonly space: SpaceKeeper;
  /** Like `trees.capture`, in steps that survive a restart and let other captures run in between. */
  captureInSteps(request: CaptureRequest, steps: Steps, signal: AbortSignal): Promise<Capture>;
  /** The machines that have the content of an unfinished `captureInSteps`. */
  checkpointHolders(key: string): readonly NodeId[];
  /**
   * Copies local content to other machines, replacing those that fail with the next best. Returns the machines that hold it durably,
   * this one first; they may be fewer than requested. Throws only if machines were tried and all failed, with the last failure as `cause`.
   */
  keepCopies(content: Content, placement: Placement, signal: AbortSignal): Promise<NodeId[]>;
  /** Copies a snapshot to the best machines that lack it, except those that are already receiving the data of `key`. Returns them. */
  addHolders(snapshot: StoredSnapshot, shortage: Shortage, signal: AbortSignal): Promise<NodeId[]>;
  /** Declares what a feature still needs. A blob is released when no user lists it any more. */
  register(user: BlobUser): void;
  /**
   * Repeats `work` after it met a damaged chunk, and verifies the whole snapshot before each retry. It is for work that calls `get`
   * itself and must be redone as a whole, such as the start of a replica with its stamps.
   */
  withRefetch<T>(
    root: ChunkId | undefined,
    signal: AbortSignal,
    work: () => Promise<T>,
    onProgress?: OnProgress,
  ): Promise<T>;
  /** Runs `work` with a path for each part in a temporary directory, which is removed afterwards or, after a crash, at the next start. */
  inScratch<T>(names: readonly string[], work: (parts: readonly DataPart[], dir: string) => Promise<T>): Promise<T>;
}

export interface Collector {
  /**
   * Deletes released chunks. Throws busy while a user `isWriting` and no_quorum without current records. Also throws if the index of a
   * snapshot stored here is damaged, because the chunks below it would look like garbage.
   */
  collect(signal: AbortSignal): Promise<void>;
  /** Whether to call `collect` now. It is cheap enough to ask every few seconds. */
  isCollectionDue(signal: AbortSignal): Promise<boolean>;
  /** Somebody has removed data and waits for its space. A collection is due now, and another once recently used chunks can go too. */
  noteRemoval(): void;
  /** The chunks that no record names and that a later collection will delete. `bytes` is null until one has counted them. */
  pendingRelease(): { readonly bytes: number | null; readonly inMs: number } | undefined;
}

type Holders = { readonly holders: readonly NodeId[] };
export type StoredSnapshot = Holders & {
  readonly root: ChunkId;
  /** As in `Placement`. */
  readonly sizeBytes?: number;
  /** For `get` of a large snapshot: another that is known to be complete here. */
  readonly than?: ChunkId | undefined;
};
/** `isUnchecked`: the chunks that are here already are not read, because their reader finds damage itself and asks again. */
type StoredBlob = StoredSnapshot | (Holders & { readonly chunks: readonly ChunkId[]; readonly isUnchecked?: boolean });

export interface Placement {
  /** Ranks the machines, so that successive versions of the same data go to the same ones. A data set's id also applies its constraints. */
  readonly key: string;
  /** Not counting this machine. */
  readonly copies: number;
  /** The holders of the previous version. They are preferred, because they need only the difference. */
  readonly previous?: readonly NodeId[] | undefined;
  /** With it, no other machine is asked. */
  readonly only?: readonly NodeId[] | undefined;
  /** The machine that would restore it. It becomes a holder, beside the previous ones until it has all the data. */
  readonly successor?: NodeId | undefined;
  /** For a data set's snapshot. If it is large, a holder needs room for it, and is asked only about what its last backup lacks. */
  readonly sizeBytes?: number;
  /** For a large snapshot, as in `LargePush`. */
  readonly isUrgent?: boolean;
  readonly onBytes?: (to: NodeId, bytes: number) => void;
  /** Limits how many machines are tried, and for how long each. */
  readonly attempts?: { readonly max: number; readonly timeoutMs: number };
}

export interface Shortage extends Pick<Placement, 'key' | 'only'> {
  readonly missing: number;
  /** Machines that have most of the data. They are asked first, in this order. */
  readonly preferred?: readonly NodeId[];
  /** A machine whose copy would not count. */
  readonly except?: NodeId | null;
  /** A machine that gets it if no other does. */
  readonly lastResort?: NodeId | undefined;
  /** With it, a machine that fails is replaced by the next best. Without it, the first failure is thrown. */
  readonly onFailure?: (to: NodeId, error: unknown) => void;
}

/** A feature that keeps blobs. */
export interface BlobUser {
  /** Whether it has data, so that collecting is worthwhile. */
  inUse(): boolean;
  /** True while it stores chunks that it cannot list yet. Nothing is collected meanwhile. */
  isWriting?(): boolean;
  /** For writes that may never pause: when the oldest running one began. Chunks that were used since then are not collected. */
  writingSince?(): MonoMs | undefined;
  chunks?(): readonly ChunkId[];
  /**
   * The snapshots that it needs, similar ones next to each other. `storedHere` are those that must be complete on this machine. Of
   * `indexes`, this machine keeps no content of files.
   */
  snapshots?(): Promise<{
    readonly roots: Iterable<ChunkId>;
    readonly storedHere: ReadonlySet<ChunkId>;
    readonly indexes?: Iterable<ChunkId>;
  }>;
  /** The machines from which a damaged chunk of one of its snapshots can be fetched. */
  holdersOf?(root: ChunkId): readonly NodeId[];
}

export interface BlobDeps {
  readonly peer: Pick<Peer, 'self' | 'state' | 'members' | 'facts'>;
  /** Resolves with whether the local records include every commit made before the call. */
  readonly isCurrent: () => Promise<boolean>;
  readonly dataKeys?: readonly Uint8Array[];
  readonly store: ChunkStore;
  readonly trees: DataTrees;
  readonly exchange: ChunkExchange;
  /** Captures the parts and passes every chunk to `send`, one batch at a time. Without it there is no `putRemotely`. */
  readonly streamCapture?: (
    parts: readonly DataPart[],
    send: (batch: readonly StoredBytes[]) => Promise<void>,
    signal: AbortSignal,
  ) => Promise<Capture>;
  /** Without it, the leases of snapshots end with the process. */
  readonly leasesFile?: string;
  /** Whether the store was in use before this agent started. */
  readonly hadChunks?: boolean;
  /** In the data directory. */
  readonly scratchDir: string;
  /** The setting `data.keepFree`. */
  readonly keepFreeBytes?: number;
  readonly clock: Clock;
  readonly log: Log;
}

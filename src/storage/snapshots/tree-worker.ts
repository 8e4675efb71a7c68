import type { MessagePort } from 'node:worker_threads';
import type { LiveFindings } from '#model/backup-checks.ts';
import type { ChunkId, DataLoss, FilesRequest } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type {
  FileCheckResult,
  LiveRequest,
  LossRequest,
  TreeChange,
  TreeEntry,
  TreeFile,
  TreeMeasure,
  TreeSelection,
  UpdateResult,
  UpdateSize,
  WalkedPath,
  RenamedTree,
  TreeRenaming,
} from '#ports/data-trees.ts';
import { type ChunkFilesOptions, openChunkFiles } from '../chunks/chunk-files.ts';
import { type Chunker, chunkerFor } from '../chunks/chunker.ts';
import { Moved, serve } from '#adapters/worker/serve.ts';
import type { CaptureJob } from './capture-run.ts';
import type { Stage } from './capture-stages.ts';
import { captureTrees } from './capture.ts';
import { ChangeTrackers } from './change-tracker.ts';
import { changesOf, differenceOnDisk } from './comparing.ts';
import { measureLoss } from './data-loss.ts';
import { hasFilesOf } from './returned-files.ts';
import { checkFiles, type FileCheckJob } from './file-check.ts';
import { answerIn, type DownloadFlag, type Flag, guardOf, pacedGuardOf } from './flag.ts';
import { compareLive } from './live-comparison.ts';
import { readRoot } from './index-reader.ts';
import { type Findings, inspect, type IntegrityJob, repair } from './integrity.ts';
import { type ChunkOutlet, postedChunks } from './posted-chunks.ts';
import { withHighPriority } from './priority.ts';
import { fill, finish, type RestoredTree, type RestoreJob, prepare, restoreCost } from './restore.ts';
import { BlockingLoader } from './blocking-loader.ts';
import { measureTrees } from './measure.ts';
import { mountsOf } from './mount-identity.ts';
import { moveSegmentedCache } from './segmented-cache.ts';
import { recordRestored, recordUnchanged } from './restore-cache.ts';
import { chunksOf, indexChunksOf, list, partsOf, read, readAll, walk } from './reading.ts';
import { type ChunkInlet, RemoteContent } from './remote-content.ts';
import { renameTrees } from './renaming.ts';
import { select } from './selection.ts';
import { trimHeap } from '#adapters/host/trim-heap.ts';
import { applyUpdate } from './update.ts';
import { measureUpdate, planUpdate, type UpdateJob, type UpdatePlan, updateChunks } from './update-plan.ts';

/** Even a background update of up to this size gets a high priority: it cannot be cancelled, so a failover may wait for it. */
const QUICK_UPDATE_BYTES = 256 * 1024 * 1024;

/** An update has one thread. Beyond this share of a whole restore's cost, a restore that reuses the files is faster. */
const UPDATE_SHARE = 1 / 4;
/** Beyond this share, reusing files saves less than their check costs. */
const REUSE_SHARE = 3 / 4;

const prioritized = <T>(isBackground: boolean | undefined, work: () => T): T =>
  isBackground ? work() : withHighPriority(work);

export function serveTrees(port: MessagePort, options: unknown): void {
  const methods = new TreeWorkerMethods(options as ChunkFilesOptions);
  serve(port, methods, () => methods.close(), false, trimHeap);
}

/** The worker's side of `DataTrees`. */
export class TreeWorkerMethods {
  readonly #chunks: ChunkFiles;
  /** For restores, which may begin before all chunks have arrived. */
  readonly #loader: BlockingLoader;
  readonly #dataKeys: readonly Uint8Array[];
  readonly #chunker: () => Chunker;
  readonly #trackers = new ChangeTrackers();

  constructor(options: ChunkFilesOptions) {
    this.#chunks = openChunkFiles(options);
    this.#loader = new BlockingLoader(this.#chunks);
    this.#dataKeys = options.dataKeys;
    this.#chunker = chunkerFor(options.dataKeys);
  }

  capture({ job, flag, outlet }: CaptureCall): Generator<Stage, void, undefined> {
    const tracker = this.#trackers.for(job.cachePath, job.tracking);
    const guard = guardOf(flag);
    const chunks = outlet ? postedChunks(outlet, this.#dataKeys, guard, this.#chunks) : this.#chunks;
    return captureTrees(job, chunks, this.#chunker(), guard, undefined, tracker, () => answerIn(flag));
  }

  /** Returns as soon as the thread has started. */
  ready(): void {}

  prepare({ job, flag, downloadFlag }: Omit<Share, 'share' | 'shares'>): ReturnType<typeof prepare> {
    return this.#loader.during(downloadFlag, guardOf(flag), () =>
      prioritized(job.background, () => prepare(job, this.#loader)),
    );
  }

  fill({ job, share, shares, flag, downloadFlag }: Share): void {
    const guard = guardOf(flag);
    const hashes = job.cachesHashes ? this.#chunks : undefined;
    this.#loader.during(downloadFlag, guard, () =>
      prioritized(job.background, () => fill(job, this.#loader, share, shares, guard, hashes)),
    );
  }

  /** `cachePath` is where the first snapshot after this restore looks for its cache. */
  finish({ job, cachePath }: { readonly job: RestoreJob; readonly cachePath: string | undefined }): void {
    const touchedAt = prioritized(job.background, () => finish(job, this.#loader));
    if (cachePath !== undefined) recordRestored(cachePath, job, touchedAt);
  }

  update({ job, cachePath, flag, progress }: UpdateCall): UpdateResult {
    const guard = guardOf(flag);
    const mustFinish = job.isOnlyWay || job.isResumed;
    let plan: UpdatePlan;
    try {
      const size = this.sizeOf(job.root);
      const exceeds = (bytes: number, share: number): boolean =>
        !mustFinish && bytes > Math.max(QUICK_UPDATE_BYTES, share * restoreCost(size));
      if (exceeds(size.sizeBytes - this.sizeOf(job.from).sizeBytes, REUSE_SHARE))
        return { refused: 'the data has grown too much', isMostlyNew: true };
      plan = prioritized(job.background, () => planUpdate(job, this.#chunks, guard));
      if (exceeds(plan.bytes, UPDATE_SHARE))
        return { refused: 'too much content differs', isMostlyNew: exceeds(plan.bytes, REUSE_SHARE) };
    } catch (error) {
      if (mustFinish && ['aborted', 'disk_full'].includes(toTaskOrgError(error).code)) throw error;
      return { refused: String(error) };
    }
    const isSlow = job.background && plan.bytes > QUICK_UPDATE_BYTES;
    let written = 0;
    const step = (bytes: number): void => {
      if (mustFinish) guard();
      written += bytes;
      progress[0] = written;
      progress[1] = Math.max(written, plan.bytes);
    };
    const touchedAt = prioritized(isSlow, () => applyUpdate(plan, this.#chunks, step));
    if (cachePath !== undefined) recordRestored(cachePath, job, touchedAt);
    return {};
  }

  markUnchanged(job: Parameters<typeof recordUnchanged>[0]): void {
    recordUnchanged(job);
  }

  resumeTracking({ root, parts, cachePath }: Parameters<typeof recordUnchanged>[0]): boolean {
    const mounts = mountsOf(parts);
    const isResumed = this.#trackers.find(cachePath)?.resume(root, parts, mounts) === true;
    return isResumed && moveSegmentedCache(cachePath, root, parts, mounts);
  }

  measureUpdate({
    from,
    root,
    flag,
  }: {
    readonly from: ChunkId | undefined;
    readonly root: ChunkId;
    readonly flag: Flag;
  }): UpdateSize {
    return measureUpdate(this.#chunks, from, root, guardOf(flag));
  }

  measure({ selection, flag }: { readonly selection: TreeSelection; readonly flag: Flag }): TreeMeasure {
    return measureTrees(selection, guardOf(flag));
  }

  measureLoss({ request, flag }: { readonly request: LossRequest; readonly flag: Flag }): DataLoss {
    return measureLoss(this.#chunks, { ...request, hasOlderKeys: this.#dataKeys.length > 1 }, guardOf(flag));
  }

  hasFilesOf({ request, flag }: { readonly request: FilesRequest; readonly flag: Flag }): boolean {
    return hasFilesOf(this.#chunks, request, guardOf(flag));
  }

  updateChunks({ from, root }: Between): Generator<readonly ChunkId[], void, undefined> {
    return updateChunks(this.#chunks, from, root);
  }

  *indexChunksOf(root: ChunkId): Generator<readonly ChunkId[], void, undefined> {
    yield* indexChunksOf(this.#chunks, root);
  }

  chunksOf({ root, than }: Compared): Generator<readonly ChunkId[], void, undefined> {
    return chunksOf(this.#chunks, root, than);
  }

  select({ root, path }: InTree<readonly string[]>): ChunkId {
    return select(this.#chunks, root, path);
  }

  rename(renaming: TreeRenaming): Map<ChunkId, RenamedTree> {
    return renameTrees(this.#chunks, renaming);
  }

  list(root: ChunkId): Generator<readonly TreeFile[], void, undefined> {
    return list(this.#chunks, root);
  }

  *read({ root, path }: InTree): Generator<Moved<Uint8Array<ArrayBuffer>>> {
    for (const piece of read(this.#chunks, root, path)) yield moved(piece);
  }

  partsOf(root: ChunkId): readonly string[] {
    return partsOf(this.#chunks, root);
  }

  *walk({ root, path }: InTree<WalkedPath>): Generator<TreeEntry | Moved<Uint8Array<ArrayBuffer>>> {
    for (const item of walk(this.#chunks, root, path)) yield item instanceof Uint8Array ? moved(item) : item;
  }

  changesOf({ older, newer }: Record<'older' | 'newer', ChunkId>): Generator<readonly TreeChange[], void, undefined> {
    return changesOf(this.#chunks, older, newer);
  }

  /** Runs at the normal low priority, because nothing waits for a trial restore. */
  difference({ job, flag }: Pick<Share, 'job' | 'flag'>): string {
    return differenceOnDisk(job, this.#chunks, guardOf(flag));
  }

  readAll({ root, flag }: { readonly root: ChunkId; readonly flag: Flag }): void {
    readAll(this.#chunks, root, guardOf(flag));
  }

  sizeOf(root: ChunkId): RestoredTree {
    const { files, sizeBytes } = readRoot(this.#chunks, root);
    return { files, sizeBytes };
  }

  inspect({ job, share, shares, flag }: IntegrityShare): Findings {
    return prioritized(job.background, () => inspect(job, this.#chunks, share, shares, guardOf(flag)));
  }

  repair({ job, damaged, flag }: Pick<IntegrityShare, 'job' | 'flag'> & Pick<Findings, 'damaged'>): string[] {
    return repair(job, damaged, this.#chunks, guardOf(flag));
  }

  checkFiles({ job, flag, inlet }: FileCheckCall): FileCheckResult {
    const content = new RemoteContent(inlet, this.#chunks, this.#dataKeys, guardOf(flag));
    return prioritized(!job.repairs, () => checkFiles(job, content, guardOf(flag)));
  }

  compareLive({ request, flag, inlet }: ComparisonCall): LiveFindings {
    const remote = inlet && new RemoteContent(inlet, this.#chunks, this.#dataKeys, guardOf(flag));
    return compareLive(request, this.#chunks, pacedGuardOf(flag, request.bytesPerSecond), remote);
  }

  close(): void {
    this.#trackers.close();
    this.#chunks.close();
  }
}

type IntegrityShare = Pick<Share, 'share' | 'shares' | 'flag'> & { readonly job: IntegrityJob };

interface CaptureCall {
  readonly job: CaptureJob;
  readonly flag: Flag;
  readonly outlet?: ChunkOutlet | undefined;
}

interface ComparisonCall {
  readonly request: LiveRequest;
  readonly flag: Flag;
  readonly inlet?: ChunkInlet | undefined;
}

interface FileCheckCall {
  readonly job: FileCheckJob;
  readonly flag: Flag;
  readonly inlet: ChunkInlet;
}

interface UpdateCall {
  readonly job: UpdateJob;
  readonly cachePath: string | undefined;
  readonly flag: Flag;
  /** Shared memory that receives the bytes written, and their total. */
  readonly progress: Float64Array;
}

type Between = Pick<UpdateJob, 'from' | 'root'>;

interface Compared {
  readonly root: ChunkId;
  readonly than: ChunkId | undefined;
}

interface InTree<Path = string> {
  readonly root: ChunkId;
  readonly path: Path;
}

function moved(piece: Uint8Array): Moved<Uint8Array<ArrayBuffer>> {
  // Copied, because other pieces may share the buffer that would be transferred.
  const own = new Uint8Array(piece);
  return new Moved(own, [own]);
}

export interface Share {
  readonly job: RestoreJob;
  readonly share: number;
  readonly shares: number;
  readonly flag: Flag;
  /** Undefined if all chunks are already here. */
  readonly downloadFlag?: DownloadFlag | undefined;
}

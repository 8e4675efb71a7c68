import { hash } from 'node:crypto';
import { join } from 'node:path';
import { noteProgress } from '#adapters/worker/stall-timeout.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { Meeting } from '#model/instants.ts';
import { LIMITS } from '#model/limits.ts';
import {
  type Capture,
  type CaptureRequest,
  type DataTrees,
  type RestoreOptions,
  type RestoreResult,
  TRACKED_IDLE_MS,
} from '#ports/data-trees.ts';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import type { CaptureJob } from './capture-run.ts';
import { followStages, type ThreadLock } from './capture-stages.ts';
import { CommonCaptures } from './common-turns.ts';
import { endDownload, type DownloadFlag, type Flag, hasAdvanced, newDownloadFlag, newFlag, raise } from './flag.ts';
import type { IntegrityJob } from './integrity.ts';
import { type RestoreJob, restoreCost } from './restore.ts';
import { type ChunkOutlet, withOutlet } from './posted-chunks.ts';
import { type ChunkInlet, withInlet } from './remote-content.ts';
import { Pool, SharedThread, type Thread, Threads } from './threads.ts';
import type { Share } from './tree-worker.ts';

export interface DirectoryTreesOptions {
  /** Holds the scan caches and the staging file. Best on the same file system as the data. */
  readonly dir: string;
  readonly chunks: ChunkFilesOptions;
  /** Concurrent captures. Each uses one core while it reads. */
  readonly captures: number;
  /** Threads that a restore may use: usually all cores, because a task is waiting for it. */
  readonly restorers: number;
  /** Default: LIMITS.layerBytes. */
  readonly layerBytes?: number;
}

/** Starting one takes as long as restoring 50 MB. */
const PREWARMED_THREADS = 2;
/** The refresh of one large standby and one small, the comparison of a test restore, and the updates that failovers wait for. */
const STANDBY_THREADS = 6;
/** The tasks of a stack are updated together. Further ones wait. */
const LONG_UPDATE_THREADS = 4;
const PROGRESS_MS = 1000;
/** Below this size, one thread finishes before a second one has started. */
const SMALL = { files: 256, bytes: 8 * 1024 * 1024 } as const;
/** The check of many files waits for the CPUs, and that of much content for the disk. With both, they run side by side. */
const MIXED = { files: 2048, bytes: 128 * 1024 * 1024 } as const;

export function openDirectoryTrees({ dir, chunks, restorers, ...limits }: DirectoryTreesOptions): DataTrees {
  const workers = new Threads(chunks);
  const captures = new Pool(workers, limits.captures);
  const commonCaptures = new CommonCaptures(captures);
  /** For captures that wait for an upload. Further ones queue. */
  const uploads = new Pool(workers, 2);
  const restores = new Pool(workers, restorers);
  /** For the one restore that runs during its download, and so blocks on the network. */
  const downloadRestores = new Pool(workers, restorers);
  /** For the large files of a check, while `restores` has the small ones. */
  const largeChecks = new Pool(workers, restorers);
  /** For standbys, which must neither delay a backup or a restore, nor wait for one when a failover needs them. */
  const standbys = new Pool(workers, STANDBY_THREADS);
  /** For updates of a task's own data, which can take hours and must not delay a failover. */
  const longUpdates = new Pool(workers, LONG_UPDATE_THREADS);
  /** For comparisons with live volumes, which must not delay captures: one in the background and one on request. */
  const comparisons = new Pool(workers, 2);
  /** For the comparisons before a restore, which must not wait for one in the background. */
  const fileChecks = new Pool(workers, LONG_UPDATE_THREADS);
  /** For listing and reading at the consumer's pace, which must not hold up the other pools. */
  const reader = new SharedThread(workers);
  let isAwaitingDownload = false;

  /** Hashed, because a set's name may not be a valid file name. */
  const cachePathOf = (set: string): string => join(dir, 'known', hash('sha256', set, 'hex').slice(0, 32));

  const capture: DataTrees['capture'] = (request, signal) =>
    request.send === undefined
      ? captureTo(request, undefined, signal)
      : withOutlet(request.send, signal, (outlet, until) => captureTo(request, outlet, until));

  const captureTo = (
    request: CaptureRequest,
    outlet: ChunkOutlet | undefined,
    signal: AbortSignal,
  ): Promise<Capture> => {
    const isGuest = request.meeting === undefined && !request.background && commonCaptures.isOpen;
    const job: CaptureJob = {
      parts: request.parts,
      previous: request.previous,
      paths: request.paths,
      excluded: request.excluded,
      stored: request.stored,
      unchanged: request.unchanged,
      tracking: request.tracking,
      baseline: request.baseline,
      stepMs: request.stepMs,
      ownsFileSystem: request.ownsFileSystem,
      cachePath: cachePathOf(request.set),
      stagingDir: dir,
      canPause: request.freeze !== undefined,
      isCommon: request.meeting !== undefined,
      sharesThread: request.meeting !== undefined || isGuest,
      layerBytes: limits.layerBytes ?? LIMITS.layerBytes,
    };
    const runOn = (thread: Thread, lock?: ThreadLock, meeting?: Meeting): Promise<Capture> =>
      flagged(signal, (flag) => {
        const stages = thread.stream('capture', { job, flag, outlet }, signal, outlet && [outlet.port]);
        return followStages(stages, { ...request, meeting }, flag, lock).finally(() => {
          if (job.tracking === 'use' || job.tracking === 'keep') captures.keepFor(TRACKED_IDLE_MS);
        });
      });
    if (request.meeting !== undefined) return commonCaptures.asMember(request.meeting, signal, runOn);
    return isGuest
      ? commonCaptures.asGuest(signal, runOn)
      : (request.background ? uploads : captures).run(signal, runOn);
  };

  const restore: DataTrees['restore'] = async (root, parts, signal, options = {}) => {
    const { former, download, background, cachesHashes, skipsOtherParts } = options;
    const job = { root, parts, former, background, cachesHashes, skipsOtherParts };
    if (download === undefined || background || isAwaitingDownload) {
      await download;
      return await restoreOn(background ? standbys : restores, job, options, signal);
    }
    isAwaitingDownload = true;
    const arriving = newDownloadFlag();
    const failed = new AbortController();
    download.catch((error: unknown) => failed.abort(error)).finally(() => endDownload(arriving));
    try {
      const until = AbortSignal.any([signal, failed.signal]);
      return await restoreOn(downloadRestores, job, options, until, arriving);
    } catch (error) {
      throw failed.signal.aborted ? failed.signal.reason : error;
    } finally {
      isAwaitingDownload = false;
    }
  };

  async function restoreOn(
    threads: Pool,
    wanted: RestoreJob,
    { set, hurry = NEVER, onStart }: RestoreOptions,
    signal: AbortSignal,
    downloadFlag?: DownloadFlag,
  ): Promise<RestoreResult> {
    // Each call waits for its thread even after an abort (NEVER), so no thread writes into a directory that the caller may
    // remove.
    const { reuses, ...restored } = await flagged(signal, (flag) =>
      threads.run(signal, (thread) => thread.call('prepare', { job: wanted, flag, downloadFlag }, NEVER)),
    );
    const job = { ...wanted, former: reuses ? wanted.former : undefined };
    const fill = (pool: Pool, rest: RestoreJob, shares: number, until: AbortSignal) =>
      inShares(pool, shares, until, (thread, share) =>
        thread.call('fill', { job: rest, ...share, downloadFlag }, NEVER),
      );
    const isSmall = restored.files < SMALL.files && restored.sizeBytes < SMALL.bytes;
    const shares = isSmall ? 1 : restorers;
    const reached = new Float64Array(new SharedArrayBuffer(8));
    const position = (): number => reached[0] as number;
    if (job.background) {
      onStart?.(() => Math.min(1, position() / Math.max(1, restoreCost(restored))));
      await fill(threads, { ...job, reached }, 1, AbortSignal.any([signal, hurry])).catch((error: unknown) => {
        // Only a cancellation stops the thread between two writes.
        if (signal.aborted || toTaskOrgError(error).code !== 'aborted' || !hurry.aborted) throw error;
        return fill(restores, { ...job, background: false, from: position() }, shares, signal);
      });
    } else await fill(threads, job, shares, signal);
    const cachePath = set === undefined ? undefined : cachePathOf(set);
    const last = { ...job, background: job.background && !hurry.aborted };
    await threads.run(signal, (thread) => thread.call('finish', { job: last, cachePath }, NEVER));
    return job.background ? { ...restored, backgroundEnd: position() } : restored;
  }

  const repair: DataTrees['repair'] = async (root, parts, options, signal) => {
    const { keepEdits, background, skipLostChunks = false, start = 0, end = Number.POSITIVE_INFINITY } = options;
    const job = { root, parts, keepEdits, background, skipLostChunks, start, end };
    const threads = background ? standbys : restores;
    const { files, sizeBytes } = await threads.run(signal, (thread) => thread.call('sizeOf', root, signal));
    const worthwhile = 1 + Math.floor(files / SMALL.files + sizeBytes / SMALL.bytes);
    const shares = background ? 1 : Math.min(worthwhile, restorers);
    const inspect = (pool: Pool, part: IntegrityJob) =>
      inShares(pool, shares, signal, (thread, share) => thread.call('inspect', { job: part, ...share }, NEVER));
    const isMixed = !background && files >= MIXED.files && sizeBytes >= MIXED.bytes;
    const running = isMixed
      ? [inspect(threads, { ...job, only: 'small' }), inspect(largeChecks, { ...job, only: 'large' })]
      : [inspect(threads, job)];
    // No thread may outlast a failure.
    await Promise.allSettled(running);
    const found = (await Promise.all(running)).flat();
    const damaged = found.flatMap((one) => one.damaged);
    const repairDamaged = (flag: Flag) =>
      threads.run(signal, (thread) => thread.call('repair', { job, damaged, flag }, NEVER));
    return {
      repaired: damaged.length === 0 ? [] : await flagged(signal, repairDamaged),
      mismatch: found.find((one) => one.mismatch !== '')?.mismatch ?? '',
      uncheckedFiles: found.reduce((sum, one) => sum + one.uncheckedFiles, 0),
      bytes: found.reduce((sum, one) => sum + one.bytes, 0),
      readMs: found.reduce((sum, one) => sum + one.readMs, 0),
    };
  };

  const update: DataTrees['update'] = async ({ set, onProgress, ...job }, signal) => {
    const cachePath = set === undefined ? undefined : cachePathOf(set);
    const progress = new Float64Array(new SharedArrayBuffer(16));
    const report = (): void => onProgress?.(progress[0] as number, progress[1] as number);
    const timer = onProgress && setInterval(report, PROGRESS_MS);
    const [threads, until] = job.isOnlyWay || job.isResumed ? [longUpdates, signal] : [standbys, NEVER];
    const result = await flagged(signal, (flag) =>
      threads.run(until, (thread) => thread.call('update', { job, cachePath, flag, progress }, NEVER)),
    ).finally(() => clearInterval(timer));
    if (result.refused === undefined) report();
    return result;
  };

  return {
    capture,
    restore,
    repair,
    update,
    measureUpdate: (from, root, signal) =>
      flagged(signal, (flag) =>
        standbys.run(signal, (thread) => thread.call('measureUpdate', { from, root, flag }, NEVER)),
      ),
    measure: (selection, signal) =>
      flagged(signal, (flag) =>
        comparisons.run(signal, (thread) => thread.call('measure', { selection, flag }, NEVER)),
      ),
    measureLoss: (request, signal) =>
      flagged(signal, (flag) => standbys.run(signal, (thread) => thread.call('measureLoss', { request, flag }, NEVER))),
    hasFilesOf: (request, signal) =>
      flagged(signal, (flag) => standbys.run(signal, (thread) => thread.call('hasFilesOf', { request, flag }, NEVER))),
    markUnchanged: (set, root, parts, signal) =>
      reader.call('markUnchanged', { root, parts, cachePath: cachePathOf(set) }, signal),
    resumeTracking: (set, root, parts, signal) =>
      captures.run(signal, (thread) =>
        thread.call('resumeTracking', { root, parts, cachePath: cachePathOf(set) }, NEVER),
      ),
    updateChunks: (from, root, signal) => reader.stream('updateChunks', { from, root }, signal),
    indexChunksOf: (root, signal) => reader.stream('indexChunksOf', root, signal),
    prewarm: async (sizeBytes = 0) => {
      const all = Array.from({ length: sizeBytes < SMALL.bytes ? 0 : Math.min(restorers, PREWARMED_THREADS) }, () =>
        restores.run(NEVER, (thread) => thread.call('ready', undefined, NEVER)),
      );
      await Promise.all([reader.call('ready', undefined, NEVER), ...all]);
    },
    chunksOf: (root, signal, than) => reader.stream('chunksOf', { root, than }, signal),
    rename: (renaming, signal) => reader.call('rename', renaming, signal),
    select: (root, paths, signal) => reader.call('select', { root, path: paths }, signal),
    list: (root, signal) => reader.stream('list', root, signal),
    read: (root, path, signal) => reader.stream('read', { root, path }, signal),
    parts: (root, signal) => reader.call('partsOf', root, signal),
    walk: (root, path, signal) => reader.stream('walk', { root, path }, signal),
    changes: (older, newer, signal) => reader.stream('changesOf', { older, newer }, signal),
    difference: (root, parts, signal) =>
      standbys.run(signal, (thread) =>
        flagged(signal, (flag) => thread.call('difference', { job: { root, parts }, flag }, NEVER)),
      ),
    readAll: (root, signal) =>
      standbys.run(signal, (thread) => flagged(signal, (flag) => thread.call('readAll', { root, flag }, NEVER))),
    checkFiles: ({ fetch, ...job }, signal) =>
      withInlet(fetch, (inlet) =>
        (job.repairs ? longUpdates : fileChecks).run(signal, (thread) =>
          flagged(signal, (flag) => thread.call('checkFiles', { job, flag, inlet }, NEVER, [inlet.port])),
        ),
      ),
    compareLive: ({ fetch, ...request }, signal) => {
      const compare = (inlet?: ChunkInlet) =>
        comparisons.run(signal, (thread) =>
          flagged(signal, (flag) =>
            thread.call('compareLive', { request, flag, inlet }, signal, inlet && [inlet.port]),
          ),
        );
      return fetch ? withInlet(fetch, compare) : compare();
    },
    close: () => workers.close(),
  };
}

const NEVER = new AbortController().signal;

/** Mirrors the signal in a shared flag, which threads in synchronous work see at once. */
async function flagged<T>(signal: AbortSignal, work: (flag: Flag) => Promise<T>): Promise<T> {
  const flag = newFlag();
  const abort = (): void => raise(flag, 'aborted');
  signal.addEventListener('abort', abort, { once: true });
  if (signal.aborted) abort();
  const watch = setInterval(() => hasAdvanced(flag) && noteProgress(), PROGRESS_MS).unref();
  try {
    return await work(flag);
  } finally {
    clearInterval(watch);
    signal.removeEventListener('abort', abort);
  }
}

/** Runs each share on a thread. The first failure stops the others, and is thrown once all have ended. */
function inShares<T>(
  threads: Pool,
  shares: number,
  signal: AbortSignal,
  work: (thread: Thread, share: Pick<Share, 'share' | 'shares' | 'flag'>) => Promise<T>,
): Promise<T[]> {
  return flagged(signal, async (flag) => {
    let failure: unknown;
    const all = Array.from({ length: shares }, (_, share) =>
      threads
        .run(signal, async (thread) => [await work(thread, { share, shares, flag })])
        .catch((error: unknown) => {
          failure ??= error;
          raise(flag, 'aborted');
          return [];
        }),
    );
    const results = (await Promise.all(all)).flat();
    if (failure !== undefined) throw failure;
    return results;
  });
}

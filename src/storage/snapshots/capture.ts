import { collectIfGrown } from '#adapters/worker/release-memory.ts';
import type { ChunkId } from '#model/backups.ts';
import type { MeetingAnswer } from '#model/instants.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { type CaptureContext, type CaptureJob, CaptureRun, type CaptureStart } from './capture-run.ts';
import type { Stage } from './capture-stages.ts';
import type { ChangeTracker } from './change-tracker.ts';
import { captureTogether } from './common-capture.ts';
import { Contents, type ContentChunker } from './contents.ts';
import { cacheFromIndex } from './index-cache.ts';
import { mountsOf } from './mount-identity.ts';
import { withHighPriority } from './priority.ts';
import { isOfTheseMounts, loadRestoreCache } from './restore-cache.ts';
import { emptyScanCache, loadScanCache } from './scan-cache.ts';
import { loadSegmentedCache, needsRewrite, openSegmentedCache } from './segmented-cache.ts';
import { NeedsFullScan } from './tree.ts';

// Captures one snapshot on a worker thread:
// 1. Scan and read what changed, repeating while much changes. A scan that finds no change proves one instant, and needs no
// pause.
// 2. Otherwise pause the replica, copy the latest changes to the staging area, and resume.
// 3. Check that whatever the pause skipped is still unchanged. If it is not, pause again and include it.
// 4. Store the staged data, write the index, and flush.
//
// So a pause grows with the amount of change, not with the size of the data. Files with scattered writes are compared in full in
// the second pause if that is quick, and the last pause checks everything.

/** Once per capture, a pause is abandoned after this time and retried, because the cause is usually a brief load spike. */
export const SHORT_PAUSE_MS = 350;

/**
 * The caller pauses or resumes the replica as each stage asks, before it requests the next stage. `guard` is called between small
 * steps and throws to cancel the capture, as it does after a pause was ended by force.
 */
export function* captureTrees(
  job: CaptureJob,
  chunks: ChunkFiles,
  chunker: ContentChunker,
  guard: () => void,
  clock: () => number = () => performance.now(),
  tracker?: ChangeTracker,
  answer: () => MeetingAnswer = () => 'alone',
): Generator<Stage, void, undefined> {
  const mounts = mountsOf(job.parts);
  const { cachePath, previous, baseline } = job;
  const ctx = { job, mounts, chunks, chunker, clock, tracker, answer, guard: tracker?.draining(guard) ?? guard };
  // The chunks of `previous` are kept while it is the set's last snapshot, so a tracked capture does not look for them.
  const tracked =
    tracker?.begin(job, mounts, ctx.guard) && previous !== null
      ? openSegmentedCache(cachePath, previous, () => true)
      : undefined;
  if (tracked !== undefined && !needsRewrite(tracked))
    try {
      return yield* captureFrom(ctx, { cache: tracked, tracked, isStale: false });
    } catch (error) {
      if (!(error instanceof NeedsFullScan)) throw error;
      yield { ask: 'resume' };
    }
  const begunAt = clock();
  // The tree of the last full scan may still be on the heap.
  collectIfGrown();
  const reused = new Set<ChunkId>();
  const hasChunk = (id: ChunkId): boolean => {
    if (chunks.exists(id)) reused.add(id);
    return reused.has(id);
  };
  const fromBaseline =
    previous === null || baseline === undefined || isOfTheseMounts(cachePath, previous, mounts)
      ? undefined
      : cacheFromIndex({ ...baseline, wasUsed: true }, job.parts, chunks, ctx.guard);
  const loaded =
    previous === null || fromBaseline !== undefined
      ? undefined
      : (loadScanCache(cachePath, previous, mounts, hasChunk) ??
        loadSegmentedCache(cachePath, previous, mounts, hasChunk));
  const cache = fromBaseline ?? loaded ?? loadRestoreCache(job, chunks, guard) ?? emptyScanCache();
  collectIfGrown();
  tracker?.beforeFullScan(job, cache.parts, ctx.guard);
  yield* captureFrom(ctx, { cache, reused, isStale: loaded === undefined, begunAt });
}

function* captureFrom(ctx: CaptureContext, start: CaptureStart): Generator<Stage, void, undefined> {
  const { chunks, chunker, guard } = ctx;
  const deadline = new Deadline(guard, ctx.clock);
  const contents = new Contents(chunks, chunker, start.cache.tagKey, deadline.guard);
  const run = new CaptureRun({ ...ctx, guard: deadline.guard }, start, contents);
  let [pauses, limitMs] = [1, SHORT_PAUSE_MS];

  /** True if the pause has captured everything. */
  function* pauseOnce(): Generator<Stage, boolean, undefined> {
    yield { ask: 'pause' };
    const isRead = deadline.within(limitMs, () => withHighPriority(() => run.readPaused(pauses)));
    yield { ask: 'resume' };
    // Throws if the pause was ended by force, because the last data was then read from a running replica.
    guard();
    if (!isRead) limitMs = Number.POSITIVE_INFINITY;
    else if (run.wasUnchanged()) return true;
    else pauses++;
    return false;
  }

  /** True if no pause is needed. */
  function readRunning(): boolean {
    const isDone = run.readRunning();
    // The failure of another capture on this thread would drop the chunks that are not durable yet.
    if (ctx.job.sharesThread) {
      chunks.settle();
      chunks.flush();
    }
    return isDone;
  }

  try {
    const outcome = ctx.job.isCommon ? yield* captureTogether(ctx, { run, readRunning, pauseOnce }) : 'unfinished';
    for (let isDone = outcome !== 'unfinished'; !isDone;) isDone = readRunning() || (yield* pauseOnce());
    collectIfGrown();
    yield { ask: 'nothing', captured: { ...run.finish(), ...(outcome === 'common' && { isCommon: true }) } };
  } finally {
    chunks.abandon();
    run.close();
  }
}

/** Adds a time limit to a guard. */
class Deadline {
  readonly #clock: () => number;
  #endsAt = Number.POSITIVE_INFINITY;
  readonly guard: () => void;

  constructor(guard: () => void, clock: () => number) {
    this.#clock = clock;
    this.guard = () => {
      guard();
      if (clock() > this.#endsAt) throw TOO_LONG;
    };
  }

  /** False if the work timed out. */
  within(ms: number, work: () => void): boolean {
    this.#endsAt = this.#clock() + ms;
    try {
      work();
      return true;
    } catch (error) {
      if (error === TOO_LONG) return false;
      throw error;
    } finally {
      this.#endsAt = Number.POSITIVE_INFINITY;
    }
  }
}

const TOO_LONG = new Error('the pause takes too long');

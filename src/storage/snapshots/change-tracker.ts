import type { ChunkId, DataPart } from '#model/backups.ts';
import { type CaptureRequest, TRACKED_IDLE_MS } from '#ports/data-trees.ts';
import { closing } from './closing.ts';
import type { PartTree } from './index-writer.ts';
import { canWatch, PartWatch } from './part-watch.ts';
import { OpenPath } from './tree.ts';

// Decides for each capture of a data set whether the events since the last one replace the full scan.

/** Bounds how long a change without an event, which only a writer outside the task can make, stays out of the backups. */
export const FULL_SCAN_EVERY_MS = 15 * 60_000;
/** Slow scans are rarer, so that they take a fiftieth of the time, but one runs every day. */
const SLOW_SCANS = { factor: 50, maxEveryMs: 86_400_000 } as const;
/** Limit on the watched parts of a thread. Each takes one of the 128 event queues that Linux allows a user. */
const MAX_WATCHES = 32;
/** Starting costs about a full scan. After each start that did not last, twice as many captures pass before the next. */
const MAX_DOUBLINGS = 6;
/** A capture's own opens are queued too, so the queue is drained after this many steps. */
const STEPS_PER_DRAIN = 512;
/** A queue holds 16,384 events, so it is drained between captures too, and more often while many arrive. */
const DRAIN = { everyMs: 1_000, busyEvents: 500, busyEveryMs: 100 } as const;

type TrackedJob = Pick<CaptureRequest, 'parts' | 'previous' | 'tracking' | 'ownsFileSystem'>;

/** The trackers of one thread, by data set. */
export class ChangeTrackers {
  readonly #trackers = new Map<string, ChangeTracker>();
  #timer: NodeJS.Timeout | undefined;

  /** Call for every capture. One without `tracking` ends the tracking of its set. */
  for(set: string, tracking: TrackedJob['tracking']): ChangeTracker | undefined {
    const known = this.#trackers.get(set);
    if (tracking === undefined) this.#remove(set);
    if (tracking === undefined || (tracking === 'continue' && !known?.watches.length)) return undefined;
    const tracker = known ?? new ChangeTracker(() => this.#freeWatches());
    tracker.usedAt = performance.now();
    this.#trackers.set(set, tracker);
    this.#timer ??= setTimeout(() => this.#drain(), DRAIN.everyMs).unref();
    return tracker;
  }

  find(set: string): ChangeTracker | undefined {
    return this.#trackers.get(set);
  }

  #drain(): void {
    let events = 0;
    for (const [set, tracker] of this.#trackers)
      if (performance.now() - tracker.usedAt > TRACKED_IDLE_MS) this.#remove(set);
      else events += tracker.drain();
    const delayMs = events < DRAIN.busyEvents ? DRAIN.everyMs : DRAIN.busyEveryMs;
    this.#timer = this.#trackers.size === 0 ? undefined : setTimeout(() => this.#drain(), delayMs).unref();
  }

  #remove(set: string): void {
    this.#trackers.get(set)?.stop();
    this.#trackers.delete(set);
  }

  #freeWatches(): number {
    return [...this.#trackers.values()].reduce((free, tracker) => free - tracker.watches.length, MAX_WATCHES);
  }

  close(): void {
    for (const set of this.#trackers.keys()) this.#remove(set);
  }
}

export class ChangeTracker {
  /** One for each part, or none. */
  watches: PartWatch[] = [];
  /** When a capture last began or made progress. */
  usedAt = 0;
  readonly #freeWatches: () => number;
  /** The parts and their mounts, as text. */
  #watched = { parts: '', mounts: '' };
  /** The result of the last capture. Undefined if it failed. */
  #root: ChunkId | undefined;
  #scanDueAt = 0;
  #starts = 0;
  #capturesUntilStart = 0;

  constructor(freeWatches: () => number) {
    this.#freeWatches = freeWatches;
  }

  /** Returns the number of events. It closes no watch, because a capture may be waiting for its pause. */
  drain(): number {
    let events = 0;
    for (const watch of this.watches)
      try {
        events += watch.drain();
      } catch {
        watch.isLost = true;
      }
    return events;
  }

  /** Adds draining to a capture's guard. */
  draining(guard: () => void): () => void {
    let steps = 0;
    return () => {
      guard();
      if (++steps % STEPS_PER_DRAIN !== 0) return;
      this.usedAt = performance.now();
      this.drain();
    };
  }

  /** Call first in every capture. True if it may rely on the watches for all that changed since `previous`. */
  begin({ parts, previous, tracking }: TrackedJob, mounts: Iterable<unknown>, guard: () => void): boolean {
    const watched = { parts: JSON.stringify(parts), mounts: JSON.stringify([...mounts]) };
    const isNext = previous === this.#root;
    if (watched.parts !== this.#watched.parts || watched.mounts !== this.#watched.mounts) this.stop();
    this.#watched = watched;
    this.#root = undefined;
    this.#orStop(guard, () => {
      for (const watch of this.watches) watch.begin(guard);
    });
    const isComplete = this.watches.length > 0 && !this.watches.some((watch) => watch.needsFullScan);
    const isAllowed = tracking === 'continue' || (tracking === 'use' && performance.now() < this.#scanDueAt);
    return isNext && isComplete && isAllowed;
  }

  /** See `DataTrees.resumeTracking`. */
  resume(root: ChunkId, parts: readonly DataPart[], mounts: Iterable<unknown>): boolean {
    if (root !== this.#root || JSON.stringify(parts) !== this.#watched.parts) return false;
    this.#watched.mounts = JSON.stringify([...mounts]);
    this.#orStop(
      () => {},
      () => {
        for (const watch of this.watches) watch.resume();
      },
    );
    return this.watches.length > 0;
  }

  /** Starts the watches on the directories that the cache knows, so that this scan is the last that tracking needs. */
  beforeFullScan(job: TrackedJob, cached: readonly PartTree[], guard: () => void): void {
    const parts = job.parts.flatMap((part) =>
      cached.filter(({ name }) => name === part.name).map(({ root }) => ({ ...part, root })),
    );
    const mayStart = this.watches.length === 0 && job.tracking !== 'continue' && parts.length === job.parts.length;
    this.#orStop(guard, () => {
      if (
        mayStart &&
        this.#capturesUntilStart-- <= 0 &&
        parts.length <= this.#freeWatches() &&
        canWatchAll(job, parts)
      ) {
        this.#capturesUntilStart = 2 ** this.#starts - 1;
        this.#starts = Math.min(this.#starts + 1, MAX_DOUBLINGS);
        for (const { path } of parts) this.watches.push(new PartWatch(path, job.ownsFileSystem === true));
        for (const [i, { root }] of parts.entries()) this.watches[i]?.cover(root, guard);
      }
      for (const watch of this.watches) watch.beforeFullScan();
    });
  }

  /** Continues or stops the watches. */
  afterFullScan(job: TrackedJob, parts: readonly (PartTree & DataPart)[], guard: () => void): void {
    if (this.watches.length === 0) return;
    this.#orStop(guard, () => {
      if (!canWatchAll(job, parts)) return this.stop();
      for (const [i, { root }] of parts.entries()) this.watches[i]?.cover(root, guard);
    });
  }

  /** Call when a capture has succeeded. `scanMs` is the duration of its full scan, if it made one. */
  end(root: ChunkId, scanMs: number | undefined): void {
    this.#root = root;
    for (const watch of this.watches) watch.end();
    if (scanMs === undefined) {
      this.#starts = Math.max(0, this.#starts - 1);
      this.#capturesUntilStart = 0;
    } else {
      const everyMs = Math.min(SLOW_SCANS.factor * scanMs, SLOW_SCANS.maxEveryMs);
      this.#scanDueAt = performance.now() + Math.max(FULL_SCAN_EVERY_MS, everyMs);
    }
  }

  /** Tracking only saves time, so its errors end the tracking and not the capture. */
  #orStop(guard: () => void, work: () => void): void {
    try {
      work();
      if (this.watches.some((watch) => watch.isLost)) this.stop();
    } catch {
      this.stop();
      guard(); // rethrows a cancellation
    }
  }

  stop(): void {
    for (const watch of this.watches.splice(0)) watch.close();
  }
}

/** A layer is written through its overlay. */
const canWatchAll = ({ ownsFileSystem }: TrackedJob, parts: readonly (PartTree & DataPart)[]): boolean =>
  parts.every(
    ({ name, root, path }) =>
      name !== 'layer' &&
      closing(new OpenPath(root, path), (open) => canWatch(root, open.fd(root) as number, ownsFileSystem === true)),
  );

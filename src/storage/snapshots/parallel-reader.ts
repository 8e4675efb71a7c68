import { createSecretKey } from 'node:crypto';
import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import { LIMITS } from '../../model/limits.ts';
import { gmac } from '../chunks/gmac.ts';
import { dataWorkerFile, type WorkerStart } from '../../adapters/worker/data-worker-file.ts';
import { withHighPriority } from './priority.ts';
import { readerOf } from './read-at.ts';
import type { Piece } from './tree.ts';

// A second thread that compares files with what is known of them while a copy is paused: it begins with the last piece, the first thread
// with the first one, and where they meet all is compared. Both are synchronous and meet in shared memory.

/** Pieces compared in one go. */
const SLOTS = 4096;
const TAG_BYTES = 16;
/** What one piece never takes. A helper that died is no longer waited for. */
const HELPER_TIMEOUT_MS = 100;

/** Of a place. Only `WAITING` may be taken, by either. */
const TAKEN = 0;
const WAITING = 1;
const IN_WORK = 2;
const SAME = 3;
const CHANGED = 4;

/** Raised with each set of pieces, so that the helper sees that something came while it looked. */
const GENERATION = 0;
const STOP = 1;
const STATES = 2;

/** A piece where it stood in an open file. */
export interface Placed {
  readonly fd: number;
  readonly at: number;
  readonly piece: Piece;
}

const newTable = () => ({
  numbers: new Int32Array(new SharedArrayBuffer(4 * (STATES + SLOTS))),
  fds: new Int32Array(new SharedArrayBuffer(4 * SLOTS)),
  lengths: new Int32Array(new SharedArrayBuffer(4 * SLOTS)),
  /** In the file. */
  starts: new Float64Array(new SharedArrayBuffer(8 * SLOTS)),
  tags: new Uint8Array(new SharedArrayBuffer(TAG_BYTES * SLOTS)),
});
type Table = ReturnType<typeof newTable>;

export interface ReadingJob {
  readonly table: Table;
  readonly tagKey: Uint8Array;
}

/** The helper's side: returns when it is over. */
export function runReadingHelper({ table, tagKey }: ReadingJob): void {
  const { numbers } = table;
  const key = createSecretKey(tagKey);
  const buffer = Buffer.allocUnsafeSlow(LIMITS.chunkBytes);
  withHighPriority(() => {
    while (Atomics.load(numbers, STOP) === 0) {
      const generation = Atomics.load(numbers, GENERATION);
      for (let i = SLOTS - 1; i >= 0; i--) {
        if (Atomics.compareExchange(numbers, STATES + i, WAITING, IN_WORK) !== WAITING) continue;
        // Where it cannot be read the first thread meets the error itself.
        let outcome = TAKEN;
        try {
          const bytes = buffer.subarray(0, table.lengths[i]);
          // By its place, so nothing is taken from a socket that got the number of a file closed since.
          const isWhole = readerOf(table.fds[i] as number)(bytes, table.starts[i] as number) === bytes.length;
          const tag = table.tags.subarray(TAG_BYTES * i, TAG_BYTES * (i + 1));
          outcome = isWhole && Buffer.compare(gmac(key, bytes), tag) === 0 ? SAME : CHANGED;
        } catch {}
        Atomics.store(numbers, STATES + i, outcome);
        Atomics.notify(numbers, STATES + i);
      }
      Atomics.wait(numbers, GENERATION, generation);
    }
  });
}

/** The first thread's side. It takes some 50 ms until the helper is there: until then the first thread does all. */
export class ParallelReader {
  readonly #table = newTable();
  readonly #worker: Worker | undefined;
  /** Not once it was left in the middle of a piece: what it says of that could be taken for a later one. */
  #isTrusted = false;

  constructor(tagKey: Uint8Array) {
    if (availableParallelism() < 2) return;
    const options: ReadingJob = { table: this.#table, tagKey };
    const workerData: WorkerStart = { role: 'reading', options };
    this.#worker = new Worker(dataWorkerFile(), { workerData, name: 'data reading' });
    // What it did not do is done here.
    this.#worker.on('error', () => {});
    this.#worker.unref();
    this.#isTrusted = true;
  }

  /** Those that are not as they were. What `isStill` throws ends it. */
  changed(all: readonly Placed[], isUnchanged: (placed: Placed) => boolean): ReadonlySet<Piece> {
    const changed = new Set<Piece>();
    for (let from = 0; from < all.length; from += SLOTS) {
      const some = all.slice(from, from + SLOTS);
      this.#offer(some);
      try {
        for (const [i, placed] of some.entries())
          if (!this.#isUnchanged(i, placed, isUnchanged)) changed.add(placed.piece);
      } finally {
        for (const i of some.keys()) if (this.#take(i) === IN_WORK && !this.#awaitHelper(i)) this.#isTrusted = false;
      }
    }
    return changed;
  }

  #offer(some: readonly Placed[]): void {
    if (!this.#isTrusted) return;
    const { numbers, fds, lengths, starts, tags } = this.#table;
    for (const [i, { fd, at, piece }] of some.entries()) {
      [fds[i], lengths[i], starts[i]] = [fd, piece.length, at];
      if (piece.tag !== undefined) tags.set(piece.tag, TAG_BYTES * i);
      // A hole, or not read on this machine yet: only the first thread can tell.
      Atomics.store(numbers, STATES + i, piece.tag === undefined ? TAKEN : WAITING);
    }
    Atomics.add(numbers, GENERATION, 1);
    Atomics.notify(numbers, GENERATION);
  }

  /** Its state before. */
  #take(i: number): number {
    return Atomics.compareExchange(this.#table.numbers, STATES + i, WAITING, TAKEN);
  }

  /** Blocks until the helper is done with a piece that it has in work; false when it hangs. */
  #awaitHelper(i: number): boolean {
    return Atomics.wait(this.#table.numbers, STATES + i, IN_WORK, HELPER_TIMEOUT_MS) !== 'timed-out';
  }

  #isUnchanged(i: number, placed: Placed, isUnchanged: (placed: Placed) => boolean): boolean {
    if (!this.#isTrusted) return isUnchanged(placed);
    const { numbers } = this.#table;
    if (this.#take(i) === IN_WORK) this.#awaitHelper(i);
    const outcome = Atomics.load(numbers, STATES + i);
    return outcome === SAME || (outcome !== CHANGED && isUnchanged(placed));
  }

  close(): void {
    Atomics.store(this.#table.numbers, STOP, 1);
    Atomics.add(this.#table.numbers, GENERATION, 1);
    Atomics.notify(this.#table.numbers, GENERATION);
    // Only one that hangs needs it: the others end by themselves.
    void this.#worker?.terminate();
  }
}

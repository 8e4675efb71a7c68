import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

// V8 shrinks a heap only while its thread allocates. A worker that has one large job and then small ones would keep its peak.

const IDLE_MS = 2_000;
/** Less growth is not worth a collection, which takes some tens of milliseconds. */
const GROWTH_BYTES = 16 * 1024 * 1024;
/** Small jobs stay below this, and so never wait for a collection. */
const BUSY_GROWTH_BYTES = 96 * 1024 * 1024;

function usedBytes(): number {
  const heap = getHeapStatistics();
  return heap.total_physical_size + heap.external_memory;
}

/** What this thread used when it was last idle and collected. */
let floorBytes = usedBytes();
let collect: ((options: object) => void) | undefined;

function collectIfGrownBy(bytes: number): boolean {
  if (usedBytes() < floorBytes + bytes) return false;
  setFlagsFromString('--expose-gc');
  collect ??= runInNewContext('gc') as (options: object) => void;
  collect({ type: 'major', execution: 'sync', flavor: 'last-resort' });
  return true;
}

/** For the points between the phases of a job with a large heap, which V8 would let grow to several times its live size. */
export const collectIfGrown = (): void => void collectIfGrownBy(BUSY_GROWTH_BYTES);

/** Returns a function to call after each job. Once the thread is idle and has grown, it collects garbage and calls `collected`. */
export function releaseMemoryWhenIdle(isIdle: () => boolean, collected?: () => void): () => void {
  floorBytes = usedBytes();
  const timer = setTimeout(() => {
    if (!isIdle() || !collectIfGrownBy(GROWTH_BYTES)) return;
    collected?.();
    floorBytes = usedBytes();
  }, IDLE_MS).unref();
  return () => void timer.refresh();
}

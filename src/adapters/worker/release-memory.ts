import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

// V8 shrinks a heap only while its thread allocates. A worker that has one large job and then small ones would keep its peak.

const IDLE_MS = 2_000;
/** Less growth is not worth a collection, which takes some tens of milliseconds. */
const GROWTH_BYTES = 16 * 1024 * 1024;

function usedBytes(): number {
  const heap = getHeapStatistics();
  return heap.total_physical_size + heap.external_memory;
}

/** Returns a function to call after each job. Once the thread is idle and has grown, it collects garbage and calls `collected`. */
export function releaseMemoryWhenIdle(isIdle: () => boolean, collected?: () => void): () => void {
  let floorBytes = usedBytes();
  let collect: ((options: object) => void) | undefined;
  const timer = setTimeout(() => {
    if (!isIdle() || usedBytes() < floorBytes + GROWTH_BYTES) return;
    setFlagsFromString('--expose-gc');
    collect ??= runInNewContext('gc') as (options: object) => void;
    collect({ type: 'major', execution: 'sync', flavor: 'last-resort' });
    collected?.();
    floorBytes = usedBytes();
  }, IDLE_MS).unref();
  return () => void timer.refresh();
}

import { createRequire } from 'node:module';

// glibc keeps freed memory that lies below memory in use: that of V8's compilers, of buffers, and of threads that have ended.
// No heavy imports: the supervisor loads this.

export const TRIM_EVERY_MS = 15_000;
/** A process that uses more of a core than this would soon fault the pages in again. */
const QUIET_SHARE = 0.2;

let trim: ((padBytes: number) => void) | undefined;

function load(): NonNullable<typeof trim> {
  try {
    const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
    return koffi.load(null).func('int malloc_trim(size_t)');
  } catch {
    // There is no koffi, or this is musl, which has no such function and keeps little.
    return () => {};
  }
}

/** Returns the process's freed memory to the system. */
export function trimHeap(): void {
  trim ??= load();
  trim(0);
}

function cpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

/** Calls `release` after each period in which this process was nearly idle. */
export function trimHeapWhenQuiet(release: () => void = trimHeap): void {
  // Now, because loading waits for the disk, which the supervisor must not do later.
  trim ??= load();
  let beforeMs = cpuMs();
  setInterval(() => {
    const usedMs = cpuMs() - beforeMs;
    beforeMs += usedMs;
    if (usedMs < QUIET_SHARE * TRIM_EVERY_MS) release();
  }, TRIM_EVERY_MS).unref();
}

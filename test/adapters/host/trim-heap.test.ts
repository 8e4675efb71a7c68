import { createRequire } from 'node:module';
import { expect, onTestFinished, test, vi } from 'vitest';
import { TRIM_EVERY_MS, trimHeap, trimHeapWhenQuiet } from '#adapters/host/trim-heap.ts';

const MIB = 1024 ** 2;
const BLOCK_BYTES = 64 * 1024;

test('memory is released after each quiet period, and never after a busy one', () => {
  vi.useFakeTimers();
  let usedMs = 0;
  const cpuUsage = vi.spyOn(process, 'cpuUsage').mockImplementation(() => ({ user: 1000 * usedMs, system: 0 }));
  onTestFinished(() => {
    cpuUsage.mockRestore();
    vi.useRealTimers();
  });
  const release = vi.fn();
  trimHeapWhenQuiet(release);
  const releases = [0.9, 0.3, 0.05, 0.9, 0.05].map((share) => {
    usedMs += share * TRIM_EVERY_MS;
    vi.advanceTimersByTime(TRIM_EVERY_MS);
    return release.mock.calls.length;
  });
  expect(releases).toEqual([0, 0, 1, 1, 2]);
});

test('freed blocks between blocks in use go back to the system', () => {
  const libc = (createRequire(import.meta.url)('koffi') as typeof import('koffi')).load(null);
  const malloc = libc.func('uintptr_t malloc(size_t)');
  const memset = libc.func('void memset(uintptr_t, int, size_t)');
  const free = libc.func('void free(uintptr_t)');
  const blocks = Array.from({ length: (64 * MIB) / BLOCK_BYTES }, () => malloc(BLOCK_BYTES));
  for (const block of blocks) memset(block, 1, BLOCK_BYTES);
  const kept = blocks.filter((_, i) => i % 16 === 15);
  for (const block of blocks) if (!kept.includes(block)) free(block);
  const before = process.memoryUsage.rss();
  trimHeap();
  expect(before - process.memoryUsage.rss()).toBeGreaterThan(32 * MIB);
  for (const block of kept) free(block);
});

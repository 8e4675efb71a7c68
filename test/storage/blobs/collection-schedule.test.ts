import { expect, it } from 'vitest';
import { type ChunkId, chunkId } from '#model/backups.ts';
import type { MonoMs } from '#model/ids.ts';
import type { Ids } from '#ports/chunk-store.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { createCollector } from '#storage/blobs/collection-schedule.ts';
import type { BlobDeps } from '#storage/blobs/types.ts';
import { never } from '#test/fixtures/trees.ts';

const MINUTE = 60_000;
const [A, B, C] = ['a', 'b', 'c'].map(chunkId) as [ChunkId, ChunkId, ChunkId];

/** A collector in virtual time, over a store whose chunks are one byte each. A collection takes `tookMs`. */
function machine({ tookMs = 0, hadChunks = false } = {}) {
  const m = {
    now: 0,
    /** By chunk: its last use. */
    stored: new Map<ChunkId, number>(),
    live: new Set<ChunkId>(),
    writingSince: undefined as number | undefined,
    availableBytes: 1000,
    beginDelayMs: 0,
    collections: 0,
  };
  const store = {
    usage: async () => ({ usedBytes: m.stored.size, availableBytes: m.availableBytes }),
    collect: async (ids: Ids, graceMs: number) => {
      m.now += m.beginDelayMs;
      const marked: ChunkId[] = [];
      for await (const batch of ids) marked.push(...batch);
      for (const [id, at] of m.stored) if (!marked.includes(id) && at < m.now - graceMs) m.stored.delete(id);
      m.now += tookMs;
      m.collections++;
      return { kept: m.stored.size, deferredBytes: [...m.stored.keys()].filter((id) => !marked.includes(id)).length };
    },
  };
  const deps = { store, hadChunks, clock: { mono: () => m.now }, isCurrent: async () => true, log: SILENT_LOG };
  const collector = createCollector(deps as unknown as BlobDeps, () => [
    { inUse: () => m.live.size > 0, chunks: () => [...m.live], writingSince: () => m.writingSince as MonoMs },
  ]);
  return Object.assign(m, {
    collector,
    put(id: ChunkId): void {
      m.stored.set(id, m.now);
      m.live.add(id);
    },
    /** Runs the rounds of maintenance. */
    async pass(minutes: number): Promise<void> {
      for (const end = m.now + minutes * MINUTE; m.now < end;) {
        m.now += 10_000;
        if (await collector.isCollectionDue(never)) await collector.collect(never);
      }
    },
  });
}

it('collects an unchanged store once a day, and an unused one never', async () => {
  const m = machine();
  await m.pass(60);
  expect(m.collections).toBe(0);
  m.put(A);
  await m.pass(23 * 60);
  expect(m.collections).toBe(1);
  await m.pass(2 * 60);
  expect(m.collections).toBe(2);
});

it('frees old chunks at once after a removal, and recent ones at the time that it announces', async () => {
  const m = machine({ tookMs: MINUTE });
  m.put(A);
  await m.pass(30);
  m.put(B);
  m.live.clear();
  m.collector.noteRemoval();
  expect(m.collector.pendingRelease()).toEqual({ bytes: null, inMs: 0 });
  await m.pass(1);
  expect([...m.stored.keys()]).toEqual([B]);
  const { bytes, inMs = 0 } = m.collector.pendingRelease() ?? {};
  expect([bytes, Math.round(inMs / MINUTE)]).toEqual([1, 20]);
  await m.pass(inMs / MINUTE);
  expect([m.stored.size, m.collections, m.collector.pendingRelease()]).toEqual([0, 3, undefined]);
  await m.pass(48 * 60);
  expect(m.collections).toBe(3);
});

it('collects what retention releases in 1 % of the time, and sooner when space runs out', async () => {
  const m = machine({ tookMs: 3 * MINUTE });
  for (const id of [A, B, C]) m.put(id);
  await m.pass(15);
  m.live.delete(A);
  await m.pass(4 * 60);
  expect(m.stored.has(A)).toBe(true);
  await m.pass(70);
  expect(m.stored.has(A)).toBe(false);
  m.live.delete(B);
  m.availableBytes = 0;
  await m.pass(11);
  expect(m.stored.has(B)).toBe(false);
});

it('collects during a long backup, and spares the chunks that it has stored', async () => {
  const m = machine();
  m.put(A);
  await m.pass(5);
  m.writingSince = m.now;
  m.stored.set(B, m.now);
  await m.pass(120);
  m.live.delete(A);
  m.collector.noteRemoval();
  await m.pass(1);
  expect([...m.stored.keys()]).toEqual([B]);
  m.beginDelayMs = 2 * MINUTE;
  await expect(m.collector.collect(never), 'the grace period has become too short').rejects.toMatchObject({
    code: 'busy',
  });
});

it('collects what data that was removed before a restart has left', async () => {
  const m = machine({ hadChunks: true });
  m.stored.set(A, 0);
  await m.pass(21);
  expect(m.stored.size).toBe(0);
});

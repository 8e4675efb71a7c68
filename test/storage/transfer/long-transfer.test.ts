import { decode, encode } from '@ipld/dag-cbor';
import { expect, it } from 'vitest';
import { createChunkExchange, METHOD_PUT } from '#storage/transfer/chunk-exchange.ts';
import { PIN_MS } from '#storage/transfer/chunk-streams.ts';
import { type ChunkId, chunkId } from '#model/backups.ts';
import { frame } from '#model/framing.ts';
import { type MonoMs, monoMs, nodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { never } from '#test/fixtures/trees.ts';

it('a transfer that takes longer than its target keeps chunks without a record sends each of them once', async () => {
  const ids = Array.from({ length: 4 * LIMITS.chunkIdsPerCall }, (_, i) => chunkId(`chunk${i}`));
  let now = 0;
  /** At the target, and until when. */
  const pinnedUntil = new Map<ChunkId, number>();
  let asked: readonly ChunkId[] = [];
  let puts = 0;
  const isPinned = (id: ChunkId): boolean => (pinnedUntil.get(id) ?? 0) > now;
  const exchange = createChunkExchange({
    transport: {
      request: async (_, __, payload) => {
        const wanted = decode<ChunkId[]>(payload);
        asked = wanted.filter((id) => !isPinned(id));
        for (const id of wanted) if (isPinned(id)) pinnedUntil.set(id, now + PIN_MS);
        return encode([...asked]);
      },
      openStream: async (_, method) => {
        expect(method).toBe(METHOD_PUT);
        now += 0.6 * PIN_MS;
        if (++puts > 100) throw new Error('it never ends');
        for (const id of asked) pinnedUntil.set(id, now + PIN_MS);
        const source = (async function* () {
          yield frame(new Uint8Array(0));
        })();
        return { source, write: async () => {}, end: async () => {}, abort: () => {} } as never;
      },
    },
    store: { raw: async (some: readonly ChunkId[]) => some.map(() => new Uint8Array(1)) } as never,
    trees: {
      chunksOf: async function* () {
        for (let at = 0; at < ids.length; at += 1000) yield ids.slice(at, at + 1000);
      },
      prewarm: async () => {},
    },
    clock: { mono: (): MonoMs => monoMs(now) },
  });
  await exchange.push(ids[0] as ChunkId, nodeId('far'), never);
  expect(ids.every(isPinned)).toBe(true);
  expect(puts).toBe(4);
});

import { randomBytes } from 'node:crypto';
import { connect } from 'node:net';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { DirectEnd } from '../../../src/storage/transfer/direct-end.ts';
import { directListen } from '../../../src/storage/transfer/direct-server.ts';
import type { ChunkId } from '../../../src/model/backups.ts';
import { chunkIdOf } from '../../../src/model/chunk-id.ts';
import { LIMITS } from '../../../src/model/limits.ts';
import { DIRECT_OFFER_MS, type DirectOffer } from '../../../src/ports/direct-chunks.ts';
import { never } from '../../fixtures/trees.ts';

const host = '127.0.0.1';
let chunks: Map<ChunkId, Uint8Array<ArrayBuffer>>;
let giver: DirectEnd;
let taker: DirectEnd;
let asked: ChunkId[];

const add = (bytes: number): ChunkId => {
  const id = chunkIdOf(randomBytes(32));
  chunks.set(id, Uint8Array.from(randomBytes(bytes)));
  return id;
};
async function fetchAll(offer: DirectOffer, ids: readonly ChunkId[], signal = never): Promise<Map<ChunkId, Buffer>> {
  const stored = new Map<ChunkId, Buffer>();
  const told: ChunkId[] = [];
  const store = (chunk: { id: ChunkId; stored: Uint8Array }) => stored.set(chunk.id, Buffer.from(chunk.stored));
  for await (const some of taker.fetch({ host, offer, ids }, store, signal)) told.push(...some.map(({ id }) => id));
  expect(told).toEqual([...stored.keys()]);
  return stored;
}

beforeEach(() => {
  chunks = new Map();
  asked = [];
  giver = new DirectEnd({ host, port: 0 }, (id) => {
    asked.push(id);
    const stored = chunks.get(id);
    return stored && Uint8Array.from(stored);
  });
  taker = new DirectEnd(undefined, () => undefined);
});
afterEach(() => {
  vi.restoreAllMocks();
  giver.close();
  taker.close();
});

describe('direct connections', () => {
  it('bring chunks of every size as they are, in turn, and leave out what is not there', async () => {
    const ids = [0, 1, 70_000, LIMITS.chunkBytes, 300_000].map(add);
    const lacking = chunkIdOf(randomBytes(32));
    const offer = await giver.offer();
    for (const wanted of [[...ids, lacking], [lacking], ids.slice(1, 3)]) {
      const got = await fetchAll(offer, wanted);
      expect([...got.keys()]).toEqual(wanted.filter((id) => id !== lacking));
      for (const [id, bytes] of got) expect(bytes.equals(chunks.get(id) as Uint8Array)).toBe(true);
    }
  });

  it('serve many requests at once', async () => {
    const offer = await giver.offer();
    const wanted = Array.from({ length: 8 }, () => [add(200_000), add(50_000)]);
    const got = await Promise.all(wanted.map((ids) => fetchAll(offer, ids)));
    expect(got.map((one) => [...one.keys()])).toEqual(wanted);
  });

  it('give nothing without the key, nor for a longer time than was offered', async () => {
    const ids = [add(1000)];
    const { port, identity, key } = await giver.offer();
    const [until, rest] = identity.split('.');
    const wrong = [
      { port, identity, key: randomBytes(32) },
      { port, identity: `${Number(until) + 1}.${rest}`, key },
      { port, identity: 'nobody', key },
    ];
    for (const offer of wrong) await expect(fetchAll(offer, ids)).rejects.toMatchObject({ code: 'unreachable' });
    expect(asked).toEqual([]);
    expect((await fetchAll({ port, identity, key }, ids)).size).toBe(1);
    const later = performance.now() + DIRECT_OFFER_MS;
    vi.spyOn(performance, 'now').mockReturnValue(later);
    // Over the connection that is there, and over a new one.
    for (const _ of [1, 2])
      await expect(fetchAll({ port, identity, key }, ids)).rejects.toMatchObject({ code: 'unreachable' });
  });

  it('end with what storing a chunk throws', async () => {
    const offer = await giver.offer();
    const full = (): never => {
      throw new Error('no room');
    };
    const fetching = taker.fetch({ host, offer, ids: [add(1000)] }, full, never);
    await expect(fetching.next()).rejects.toThrow('no room');
  });

  it('say at once that nobody listens, and that the other end is gone', async () => {
    const ids = Array.from({ length: 50 }, () => add(500_000));
    const offer = await giver.offer();
    const fetching = taker.fetch({ host, offer, ids }, () => {}, never);
    await fetching.next();
    giver.close();
    const rest = (async () => {
      for await (const _ of fetching);
    })();
    await expect(rest).rejects.toMatchObject({ code: 'unreachable', retryable: true });
    await expect(fetchAll(offer, ids)).rejects.toMatchObject({ code: 'unreachable' });
    await expect(taker.offer()).rejects.toMatchObject({ code: 'unreachable' });
  });

  it('are given up when nobody waits', async () => {
    const ids = Array.from({ length: 50 }, () => add(500_000));
    const leaving = new AbortController();
    const fetching = taker.fetch({ host, offer: await giver.offer(), ids }, () => leaving.abort(), leaving.signal);
    await expect(fetching.next()).rejects.toMatchObject({ name: 'AbortError' });
    expect(asked.length).toBeLessThan(50);
  });

  it('survive a client that speaks another protocol', async () => {
    const offer = await giver.offer();
    const stranger = connect({ host, port: offer.port });
    stranger.end('GET / HTTP/1.1\r\n\r\n');
    await new Promise((resolve) => stranger.on('close', resolve).resume());
    expect((await fetchAll(offer, [add(10)])).size).toBe(1);
  });
});

it('directListen: beside the agent, on the same address', () => {
  expect(directListen(['/ip4/0.0.0.0/tcp/7420', '/ip4/10.0.0.1/tcp/1'], 1)).toEqual({ host: '0.0.0.0', port: 7421 });
  const both = ['/ip4/0.0.0.0/tcp/7420', '/ip6/::/tcp/7420'];
  expect(directListen(both, 2)).toEqual({ host: undefined, port: 7422 });
  expect(directListen(['/ip6/::/tcp/0'], 2)).toEqual({ host: '::', port: 0 });
  expect(directListen([], 1)).toBeUndefined();
});

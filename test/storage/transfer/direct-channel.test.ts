import { encode } from '@ipld/dag-cbor';
import { beforeEach, expect, it } from 'vitest';
import { createDirectChannel, type DirectChannel } from '#storage/transfer/direct-channel.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { monoMs, nodeId } from '#model/ids.ts';
import type { WantedChunks } from '#ports/direct-chunks.ts';
import { never } from '#test/fixtures/trees.ts';

const [peer, ids] = [nodeId('peer'), ['x' as ChunkId]];
const offer = { port: 7421, identity: '1.a', key: new Uint8Array(32) };
let now: number;
let asked: number;
let tried: WantedChunks[];
let answer: () => Uint8Array;
let failure: TaskOrgError | undefined;
let line: DirectChannel;
const fetch = () => line.fetch(ids, peer, 1000, () => {}, never);

beforeEach(() => {
  [now, asked, tried, failure] = [0, 0, [], undefined];
  answer = () => encode(offer);
  const request = async () => {
    asked++;
    return answer();
  };
  async function* fetchDirect(wanted: WantedChunks) {
    if (wanted.route === undefined) throw new TaskOrgError('not_found', 'no connection is idle');
    tried.push(wanted);
    if (failure !== undefined) throw failure;
    yield [{ id: 'x' as ChunkId, storedBytes: 1 }];
  }
  line = createDirectChannel({
    transport: { request, hostOf: () => '10.0.0.1' },
    fast: { connect: async () => ({ host: '10.0.0.1', port: offer.port }), expect: async () => offer },
    chunks: { fetchDirect, takeConnection: async () => true, offerDirect: async () => offer },
    clock: { mono: () => monoMs(now) },
    method: 'offer',
  });
});

it('asks for an offer once, and again long before it ends', async () => {
  expect([await fetch(), await fetch()]).toEqual([true, true]);
  expect([asked, tried[0]?.route, tried[0]?.offer]).toEqual([1, { host: '10.0.0.1', port: 7421 }, offer]);
  now += 5 * 60_000;
  await fetch();
  expect(asked).toBe(2);
});

it('leaves a peer alone for a minute that cannot be reached so, or makes no offer', async () => {
  failure = new TaskOrgError('unreachable', 'a firewall');
  expect([await fetch(), await fetch()]).toEqual([false, false]);
  expect(tried.length).toBe(1);
  [failure, now] = [undefined, now + 60_000];
  expect(await fetch()).toBe(true);

  for (const wrong of [
    () => encode({ ...offer, port: 0 }),
    () => encode({ ...offer, key: 'text' }),
    () => Uint8Array.of(0xff),
  ]) {
    now += 60 * 60_000;
    answer = wrong;
    const before = asked;
    expect([await fetch(), await fetch()]).toEqual([false, false]);
    expect(asked).toBe(before + 1);
  }
});

it('goes on with a peer that gave a damaged chunk, and passes on that the disk is full', async () => {
  failure = new TaskOrgError('invalid_input', 'bytes that are not its own');
  expect(await fetch()).toBe(false);
  failure = new TaskOrgError('disk_full', 'no room');
  await expect(fetch()).rejects.toMatchObject({ code: 'disk_full' });
  failure = undefined;
  expect(await fetch()).toBe(true);
  expect(asked).toBe(1);
});

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import type { BlobService, StoredSnapshot } from '#storage/blobs/types.ts';
import { type OpenChunkFiles, openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { THIS_MACHINE } from '#storage/chunks/host.ts';
import { DataCluster } from '#test/fixtures/data-cluster.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { all, chunksIn, never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

const HOUR_MS = 3_600_000;
const NAMES = ['a', 'b', 'c'];
let cluster: DataCluster;
let a: BlobService;

const dirOf = (name: string): string => join(cluster.machines.dir, name);

/** Starts or restarts a machine's agent, with the store's clock `laterMs` ahead. */
async function start(name: string, laterMs = 0): Promise<BlobService> {
  await cluster.machines.close(name);
  const steadyMs = Date.now() + laterMs - THIS_MACHINE.mono();
  return (await cluster.ctx(cluster.machines.add(name, { steadyMs }))).blobs;
}

function putFile(content: Buffer, copies: number): Promise<StoredSnapshot> {
  const path = join(dirOf('a'), 'input');
  mkdirSync(path, { recursive: true });
  writeFileSync(join(path, 'file'), content);
  return a.put({ set: 'input', parts: [{ name: 'work', path }], previous: null }, { key: 'input', copies }, never);
}

async function getFile(blobs: BlobService, snapshot: StoredSnapshot): Promise<Buffer> {
  await blobs.get(snapshot, never);
  return await blobs.inScratch(['work'], async (parts, dir) => {
    await blobs.trees.restore(snapshot.root, parts, never);
    return readFileSync(join(dir, 'work', 'file'));
  });
}

function withChunks<T>(name: string, work: (files: OpenChunkFiles) => T): T {
  const files = openChunkFiles(chunksIn(dirOf(name)));
  try {
    return work(files);
  } finally {
    files.close();
  }
}

function putBytes(content: Buffer): ChunkId {
  return withChunks('a', (files) => {
    const { id } = files.store(content);
    files.flush();
    return id;
  });
}

function damage(name: string, chunk: (id: ChunkId, size: number) => boolean): void {
  for (const { id, path } of chunkFilesOf({ dir: dirOf(name) })) {
    const stored = readFileSync(path);
    if (chunk(id, stored.length)) writeFileSync(path, stored.fill(0, stored.length - 64));
  }
}

const withoutCopy = (holders: readonly string[]): string => NAMES.find((name) => !holders.includes(name)) as string;

beforeEach(async () => {
  cluster = new DataCluster(NAMES, 1);
  [a] = await Promise.all([start('a'), start('b'), start('c')]);
});
afterEach(() => cluster.machines.end());

it('a snapshot outlives the machine that put it, and only its released chunks are collected', async () => {
  const [first, second] = [bytesOf(3_000_000, 1), bytesOf(3_000_000, 2)];
  const [kept, released] = [await putFile(first, 1), await putFile(second, 1)];
  expect(kept.holders).toEqual(['a', expect.stringMatching(/^[bc]$/)]);
  expect(released.holders, 'the same key goes to the same machine').toEqual(kept.holders);
  cluster.machines.down.add(nodeId('a'));

  const holder = await start(kept.holders[1] as string, HOUR_MS);
  const needed = new Set([kept.root, released.root]);
  holder.register({ inUse: () => true, snapshots: async () => ({ roots: needed, storedHere: needed }) });
  await holder.collect(never);
  const onHolder = async ({ root }: StoredSnapshot) =>
    Buffer.concat(await all(holder.trees.read(root, 'work/file', never)));
  expect((await onHolder(released)).equals(second)).toBe(true);

  needed.delete(released.root);
  await holder.collect(never);
  const reader = await start(withoutCopy(kept.holders));
  expect((await getFile(reader, kept)).equals(first)).toBe(true);
  await expect(getFile(reader, released)).rejects.toMatchObject({ code: 'not_found' });
});

it('plain chunks outlive the machine that put them, until they are released', async () => {
  const content = bytesOf(100_000, 3);
  const [kept, released] = [putBytes(content), putBytes(bytesOf(100_000, 4))];
  const holders = await a.keepCopies([kept, released], { key: kept, copies: 1 }, never);
  cluster.machines.down.add(nodeId('a'));

  const holder = await start(holders[1] as string, HOUR_MS);
  holder.register({ inUse: () => true, chunks: () => [kept] });
  await holder.collect(never);
  const reader = await start(withoutCopy(holders));
  await reader.get({ chunks: [kept], holders }, never);
  expect(withChunks(withoutCopy(holders), (files) => content.equals(files.load(kept)))).toBe(true);
  await expect(reader.get({ chunks: [released], holders }, never)).rejects.toMatchObject({ code: 'not_found' });
});

it('damaged chunks are fetched again from a holder', async () => {
  const content = bytesOf(500_000, 5);
  const snapshot = await putFile(content, 2);
  expect([...snapshot.holders].sort()).toEqual(NAMES);
  a.register({ inUse: () => true, holdersOf: () => snapshot.holders });
  damage('a', (_, size) => size > 10_000);
  expect((await getFile(a, snapshot)).equals(content)).toBe(true);

  const bytes = bytesOf(1_000, 6);
  const chunks = [putBytes(bytes)] as const;
  const holders = await a.keepCopies(chunks, { key: 'bytes', copies: 1 }, never);
  damage('a', (id) => id === chunks[0]);
  await a.get({ chunks, holders }, never);
  expect(withChunks('a', (files) => bytes.equals(files.load(chunks[0])))).toBe(true);
});

it('a repair goes on to the next machine only if it is told of failures, and never to the excepted one', async () => {
  const snapshot = await putFile(bytesOf(1_000, 8), 0);
  const shortage = { key: 'bytes', missing: 1 };
  const [best] = await a.addHolders(snapshot, shortage, never);
  const other = withoutCopy(['a', best as string]);
  expect(await a.addHolders(snapshot, { ...shortage, missing: 2, except: best ?? null }, never)).toEqual([other]);
  await cluster.machines.close(best as string);
  await expect(a.addHolders(snapshot, shortage, never)).rejects.toMatchObject({ code: 'unreachable' });
  const failed: string[] = [];
  expect(await a.addHolders(snapshot, { ...shortage, onFailure: (to) => failed.push(to) }, never)).toEqual([other]);
  expect(failed).toEqual([best]);
});

it('replaces a machine that fails with the next, within the allowed attempts', async () => {
  const chunks = [putBytes(bytesOf(1_000, 7))];
  const placement = { key: 'bytes', copies: 1 };
  const [, best] = await a.keepCopies(chunks, placement, never);
  await cluster.machines.close(best as string);
  const once = { ...placement, attempts: { max: 1, timeoutMs: HOUR_MS } };
  await expect(a.keepCopies(chunks, once, never)).rejects.toMatchObject({ code: 'unreachable' });
  expect(await a.keepCopies(chunks, placement, never)).toEqual(['a', withoutCopy(['a', best as string])]);
});

it('collects nothing while a user is writing or the records may be outdated', async () => {
  const content = bytesOf(100_000, 8);
  const snapshot = await putFile(content, 0);
  a = await start('a', HOUR_MS);
  let isWriting = true;
  a.register({ inUse: () => true, isWriting: () => isWriting });
  await expect(a.collect(never)).rejects.toMatchObject({ code: 'busy' });
  isWriting = false;
  cluster.machines.down.add(nodeId('a'));
  await expect(a.collect(never)).rejects.toMatchObject({ code: 'no_quorum' });
  expect((await getFile(a, snapshot)).equals(content)).toBe(true);
});

it('adds a successor beside the previous holder, which is left out only of the next version', async () => {
  const chunk = putBytes(Buffer.from('data'));
  const placement = { key: 'bytes', copies: 1 };
  const first = await a.keepCopies([chunk], placement, never);
  const successor = nodeId(withoutCopy(first));
  const second = await a.keepCopies([chunk], { ...placement, previous: first, successor }, never);
  expect(second.toSorted()).toEqual(NAMES);
  expect(await a.keepCopies([chunk], { ...placement, previous: second, successor }, never)).toEqual(['a', successor]);
});

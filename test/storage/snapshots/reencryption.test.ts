import { randomBytes } from 'node:crypto';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { layoutOf, pathOf } from '#storage/chunks/layout.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { readRoot } from '#storage/snapshots/index-reader.ts';
import { chunksOf } from '#storage/snapshots/reading.ts';
import { Reencryption } from '#storage/snapshots/reencryption.ts';
import { fill, finish, prepare } from '#storage/snapshots/restore.ts';
import { digestsOf, encodeIndex, type Part } from '#storage/snapshots/snapshot-format.ts';
import { makeOddFiles } from '#test/fixtures/odd-files.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

const old = treesForTest();
const foreign = openChunkFiles(chunksIn(old.dir));
const { dataKeys } = chunksIn(old.dir);
const work = join(old.dir, 'work');
let root: ChunkId;

beforeAll(async () => {
  const parts = ['work', 'memory'].map((name) => ({ name, path: join(old.dir, name) }));
  for (const { path } of parts) mkdirSync(path);
  makeOddFiles(work);
  writeFileSync(join(work, 'large'), Buffer.concat([randomBytes(700_000), Buffer.alloc(700_000, 'text')]));
  writeFileSync(join(old.dir, 'memory/pages'), 'of another cluster');
  ({ root } = await old.trees.capture({ set: 'db.0', parts, previous: null }, never));
});
afterAll(async () => {
  foreign.close();
  await old.end();
});

const idsOf = (snapshot: ChunkId): ChunkId[] => [...chunksOf(foreign, snapshot)].flat();

/** A store with a key of its own. */
function newCluster() {
  const dir = join(old.dir, randomBytes(8).toString('hex'));
  const options = { ...chunksIn(dir), dataKeys: [randomBytes(32)] };
  const converter = new Reencryption(options);
  const files = openChunkFiles(options);
  onTestFinished(() => {
    converter.close();
    files.close();
  });
  const send = (ids: readonly ChunkId[]) =>
    converter.accept({ dataKeys, chunks: ids.map((id) => ({ id, stored: foreign.raw(id) as Uint8Array })) });
  function restored(snapshot: ChunkId): string[] {
    const job = { root: snapshot, parts: [{ name: 'work', path: join(dir, 'work') }] };
    prepare(job, files);
    fill(job, files, 0, 1, () => {});
    finish(job, files);
    return describeTree(join(dir, 'work'));
  }
  return { converter, files, send, restored, layout: layoutOf(options.dir) };
}

const storeRoot = (parts: Part[]): ChunkId => foreign.store(encodeIndex('root', { parts, files: 0, sizeBytes: 0 })).id;
const workPart = (): Part => readRoot(foreign, root).parts.find(({ name }) => name === 'work') as Part;

it('restores the same files with the new key alone, from chunks in any order, and drops process memory', () => {
  const { converter, send, restored } = newCluster();
  send(idsOf(root).reverse());
  const converted = converter.finish(root);
  const { files, sizeBytes } = readRoot(foreign, root);
  expect(converted).toMatchObject({ parts: ['work'], files: files - 1, sizeBytes: sizeBytes - 18 });
  expect(restored(converted.root)).toEqual(describeTree(work));
});

it('rewrites the inner nodes of a large index', () => {
  const { converter, send, restored } = newCluster();
  const { below } = workPart();
  const inner = foreign.store(encodeIndex('branch', { below })).id;
  const deep = storeRoot([{ ...workPart(), level: 1, below: digestsOf([inner]) }]);
  send(idsOf(deep));
  expect(restored(converter.finish(deep).root)).toEqual(describeTree(work));
});

it('finishes only once every chunk is in the store, and says which are missing', () => {
  const { converter, files, send, layout } = newCluster();
  const ids = idsOf(root);
  const content = idsOf(storeRoot([workPart()])).at(-1) as ChunkId;
  send(ids.filter((id) => id !== content));
  expect(converter.missing(ids)).toEqual([content]);
  expect(() => converter.finish(root)).toThrow(`chunk ${content} of the snapshot has not arrived`);
  send([content]);
  const local = [...chunksOf(files, converter.finish(root).root)].flat();
  rmSync(pathOf(layout, local.at(-1) as ChunkId));
  expect(converter.missing(ids)).toEqual([content]);
  expect(() => converter.finish(root)).toThrow('has not arrived');
});

it("needs no chunk of the cluster's own snapshot", () => {
  const converter = new Reencryption(chunksIn(old.dir));
  onTestFinished(() => converter.close());
  expect(converter.missing(idsOf(root))).toEqual([]);
  expect(converter.finish(root).parts).toEqual(['work']);
});

it('refuses a chunk under another id, an unknown key, and an invalid index', () => {
  const { converter, send } = newCluster();
  const chunk = (id: ChunkId) => [{ id, stored: foreign.raw(root) as Uint8Array }];
  expect(() => converter.accept({ dataKeys, chunks: chunk(idsOf(root)[1] as ChunkId) })).toThrow('not its own');
  expect(() => converter.accept({ dataKeys: [randomBytes(32)], chunks: chunk(root) })).toThrow('data key');
  const twice = storeRoot([{ ...workPart(), below: [...workPart().below, ...workPart().below] }]);
  send(idsOf(twice));
  expect(() => converter.finish(twice)).toThrow('a second root');
});

it('gives a chunk the form that a later backup of the same bytes gets', () => {
  const [from, to] = [new Sealing(dataKeys), new Sealing([randomBytes(32)])];
  for (const plain of [randomBytes(20_000), Buffer.alloc(20_000, 'text')])
    expect(to.reseal(from.seal(plain), from).equals(to.seal(plain))).toBe(true);
});

import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { chunkDigest } from '#model/chunk-id.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { encodeIndex, ROW_KINDS, type Row, type RowKind } from '#storage/snapshots/snapshot-format.ts';
import { applyUpdate } from '#storage/snapshots/update.ts';
import { planUpdate } from '#storage/snapshots/update-plan.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot } from '#test/fixtures/rot.ts';
import { all, chunksIn, describeTree, never, treesForTest, untilTimesAreOld } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
afterAll(async () => {
  store.close();
  await end();
});

const MIB = 1024 * 1024;
const partsAt = (path: string) => [{ name: 'work', path }];
const capture = async (path: string, previous: ChunkId | null = null): Promise<ChunkId> =>
  (await trees.capture({ set: path, parts: partsAt(path), previous }, never)).root;
const transferred = (field: 'rchar' | 'wchar', of: 'self' | 'thread-self'): number =>
  Number(new RegExp(`${field}: (\\d+)`).exec(fs.readFileSync(`/proc/${of}/io`, 'latin1'))?.[1]);

/** Updates on this thread, and returns the chunks that were loaded and the bytes that the kernel was given. */
function counted(from: ChunkId, root: ChunkId, path: string): { loaded: ChunkId[]; written: number } {
  const loaded: ChunkId[] = [];
  const load = (id: ChunkId) => loaded.push(id) && store.load(id);
  const chunks = { has: (id: ChunkId) => store.has(id), load, rememberPiece: () => {} } as unknown as ChunkFiles;
  const before = transferred('wchar', 'thread-self');
  const plan = planUpdate({ from, root, parts: partsAt(path), isOnlyWay: true }, chunks, () => {});
  applyUpdate(plan, chunks, () => {});
  return { loaded, written: transferred('wchar', 'thread-self') - before };
}

it('writes only a deleted file and a changed piece, moves a folder, and lets the next capture skip the rest', async () => {
  const data = fs.mkdtempSync(join(dir, 'data-'));
  const at = (name: string): string => join(data, name);
  for (const name of ['album', 'empty']) fs.mkdirSync(at(name));
  for (let i = 0; i < 1500; i++) fs.writeFileSync(at(`empty/${i}`), '');
  for (let i = 0; i < 20; i++) fs.writeFileSync(at(`album/${i}`), bytesOf(20_000 * (1 + i), i));
  fs.linkSync(at('album/19'), at('favourite'));
  fs.writeFileSync(at('table'), bytesOf(8 * MIB, 20));
  const [root, wanted] = [await capture(data), describeTree(data)];
  fs.rmSync(at('album/9'));
  fs.renameSync(at('album'), at('archive'));
  rot(at('table'), 4 * MIB);
  const from = await capture(data, root);

  const size = await trees.measureUpdate(from, root, never);
  // The part, the table, the hard link, two folders and their files.
  expect(size).toMatchObject({ entries: 3 + 2 + 19 + 20, growthBytes: 49 * 4096, addedInodes: 1 });
  expect(size.writeBytes).toBeGreaterThan(200_000);
  expect(size.writeBytes).toBeLessThan(200_000 + MIB);
  const index = (await all(trees.indexChunksOf(root, never))).flat();
  const { loaded, written } = counted(from, root, data);
  expect(describeTree(data)).toEqual(wanted);
  expect(written - size.writeBytes).toBeGreaterThanOrEqual(0);
  expect(written - size.writeBytes).toBeLessThan(4096);
  expect(loaded.length).toBeLessThan(16);
  expect(loaded.filter((id) => index.includes(id)).length).toBeLessThan(index.length / 2);

  const progress: number[][] = [];
  const request = { set: data, parts: partsAt(data), isOnlyWay: true };
  await trees.update({ ...request, from: root, root: from, onProgress: (...bytes) => progress.push(bytes) }, never);
  const { writeBytes } = await trees.measureUpdate(root, from, never);
  expect(progress.at(-1)).toEqual([writeBytes, writeBytes]);
  await untilTimesAreOld();
  const before = transferred('rchar', 'self');
  expect(await capture(data, from)).toBe(from);
  expect(transferred('rchar', 'self') - before).toBeLessThan(MIB);
});

/** One file, with each of its pieces in a leaf of its own. */
function snapshotOfPieces(texts: readonly string[]): ChunkId {
  const size = texts.join('').length;
  const row = (kind: RowKind, path: string, pieces: number[]): Row => {
    const [bytes, digest] = kind === 'file' ? [size, texts.join()] : [0, ''];
    return [Buffer.from(path), ROW_KINDS.indexOf(kind), 0o755, 0, 0, 1, 0, bytes, pieces, Buffer.from(digest), []];
  };
  const below = texts.map((text, i) => {
    const pieces = [1, 0, text.length];
    const rows = i === 0 ? [row('directory', '', []), row('file', 'huge', pieces)] : [row('more', 'huge', pieces)];
    const chunks = [chunkDigest(store.store(Buffer.from(text)).id)];
    return chunkDigest(store.store(encodeIndex('leaf', { chunks, rows })).id);
  });
  const parts = [{ name: 'work', level: 0, below, leftOut: 0 }];
  const { id } = store.store(encodeIndex('root', { parts, files: 1, sizeBytes: size }));
  store.flush();
  return id;
}

it.each([
  ['aa bb bb cc dd', 'aa bb bb XX dd', ['XX']],
  ['aa bb cc dd', 'aa cc bb dd dd', ['cc', 'bb', 'dd']],
  ['aa bb cc', 'a bb cc', ['a', 'bb', 'cc']],
])('patches a file whose pieces continue in shared leaves: %s to %s', async (older, newer, needed) => {
  const [from, root] = [snapshotOfPieces(older.split(' ')), snapshotOfPieces(newer.split(' '))];
  const parts = partsAt(fs.mkdtempSync(join(dir, 'data-')));
  await trees.restore(from, parts, never);
  const ids = (await all(trees.updateChunks(from, root, never))).flat();
  expect(ids.map((id) => Buffer.from(store.load(id)).toString())).toEqual(needed);
  expect(await trees.update({ from, root, parts }, never)).toEqual({});
  expect(fs.readFileSync(`${parts[0]?.path}/huge`, 'latin1')).toBe(newer.replaceAll(' ', ''));
});

it('keeps the time of a directory whose row is in a shared leaf', async () => {
  const data = fs.mkdtempSync(join(dir, 'data-'));
  const nameOf = (folder: string, i: number): string => join(data, folder, `${i}`.padEnd(200, 'x'));
  for (const folder of ['a', 'b']) {
    fs.mkdirSync(join(data, folder));
    for (let i = 100; i < 400; i++) fs.writeFileSync(nameOf(folder, i), '');
  }
  const [root, wanted] = [await capture(data), describeTree(data)];
  fs.writeFileSync(nameOf('b', 399), 'changed');
  counted(await capture(data, root), root, data);
  expect(describeTree(data)).toEqual(wanted);
});

it('throws when it is cancelled, if it is the only way', async () => {
  const [from, root] = [snapshotOfPieces(['old']), snapshotOfPieces(['new'])];
  const parts = partsAt(fs.mkdtempSync(join(dir, 'data-')));
  await trees.restore(from, parts, never);
  const stop = new AbortController();
  const updated = trees.update({ from, root, parts, isOnlyWay: true }, stop.signal);
  stop.abort();
  await expect(updated).rejects.toMatchObject({ code: 'aborted' });
});

it.skipIf(lacks('root'))('needs room only for the net growth, and changes nothing without it', async () => {
  const [source, disk] = [fs.mkdtempSync(join(dir, 'source-')), fs.mkdtempSync(join(dir, 'disk-'))];
  const snapshotOf = (name: string, bytes: number): Promise<ChunkId> => {
    for (const old of fs.readdirSync(source)) fs.rmSync(join(source, old));
    fs.writeFileSync(join(source, name), bytesOf(bytes, bytes));
    return capture(source);
  };
  const [from, tooLarge] = [await snapshotOf('z', 0.75 * MIB), await snapshotOf('a', 1.25 * MIB)];
  const root = await snapshotOf('a', 0.875 * MIB);
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=1m', 'tmpfs', disk]);
  try {
    const request = { from, parts: partsAt(disk), isOnlyWay: true };
    await trees.restore(from, request.parts, never);
    const before = describeTree(disk);
    await expect(trees.update({ ...request, root: tooLarge }, never)).rejects.toMatchObject({ code: 'disk_full' });
    expect(describeTree(disk)).toEqual(before);
    expect(await trees.update({ ...request, root }, never)).toEqual({});
    expect(describeTree(disk)).toEqual(describeTree(source));
  } finally {
    execFileSync('umount', [disk]);
  }
});

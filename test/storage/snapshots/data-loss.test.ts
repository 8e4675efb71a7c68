import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it, onTestFinished } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import type { DataTrees } from '#ports/data-trees.ts';
import { openDirectoryTrees } from '#storage/snapshots/directory-trees.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot } from '#test/fixtures/rot.ts';
import { chunksIn, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const MIB = 1024 * 1024;
const LONG_AGO = 1e9;

/** Old files of these sizes, and their first snapshot. */
async function volume(sizes: Record<string, number>) {
  const path = fs.mkdtempSync(join(dir, 'data-'));
  const at = (name: string): string => join(path, name);
  for (const [i, [name, size]] of Object.entries(sizes).entries()) {
    fs.writeFileSync(at(name), bytesOf(size, i));
    fs.utimesSync(at(name), LONG_AGO, LONG_AGO);
  }
  const capture = async (using: DataTrees, previous: ChunkId | null): Promise<ChunkId> =>
    (await using.capture({ set: path, parts: [{ name: 'work', path }], previous }, never)).root;
  const from = await capture(trees, null);
  async function loss(using = trees, isReread = false) {
    const root = await capture(using, isReread ? null : from);
    return await using.measureLoss({ from, root, settledBefore: 2 * LONG_AGO * 1000, isReread }, never);
  }
  return { at, loss, from, capture: (previous: ChunkId) => capture(trees, previous) };
}

it('counts the pieces that were overwritten, but no append, move or change of metadata', async () => {
  const { at, loss } = await volume({ video: 6 * MIB, journal: 6 * MIB, moved: 200_000, touched: 200_000 });
  rot(at('video'), 0);
  fs.utimesSync(at('video'), LONG_AGO, LONG_AGO);
  fs.appendFileSync(at('journal'), 'more');
  fs.renameSync(at('moved'), at('moved.jpg'));
  fs.utimesSync(at('touched'), 5, 5);
  const { lost, rewritten } = await loss();
  expect([lost.files, rewritten.files]).toEqual([1, 1]);
  expect(lost.sizeBytes).toBeLessThan(3 * MIB);
});

it('takes content that was encrypted with a new data key for the same', async () => {
  const { at, loss } = await volume({ kept: 200_000, moved: 300_000, overwritten: 400_000 });
  const chunks = { ...chunksIn(dir), dataKeys: [new Uint8Array(32).fill(8), ...chunksIn(dir).dataKeys] };
  const rotated = openDirectoryTrees({ dir: join(dir, 'rotated'), chunks, captures: 1, restorers: 1 });
  onTestFinished(() => rotated.close());
  fs.renameSync(at('moved'), at('moved.jpg'));
  fs.writeFileSync(at('overwritten'), bytesOf(400_000, 9));
  expect((await loss(rotated, true)).lost).toEqual({ files: 1, sizeBytes: 400_000 });
});

it('finds deleted files again once all of them are back, with any times', async () => {
  const names = Array.from({ length: 12 }, (_, i) => `${i}.jpg`);
  const { at, from, capture } = await volume(Object.fromEntries(names.map((name) => [name, 150_000])));
  for (const name of names) fs.rmSync(at(name));
  const remnant = await capture(from);
  const found: boolean[] = [];
  for (const count of [11, 12]) {
    for (const [i, name] of names.slice(0, count).entries()) fs.writeFileSync(at(name), bytesOf(150_000, i));
    const request = { from, between: [remnant], root: await capture(remnant), settledBefore: 2 * LONG_AGO * 1000 };
    found.push(await trees.hasFilesOf(request, never));
  }
  expect(found).toEqual([false, true]);
});

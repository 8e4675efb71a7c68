import * as fs from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { close, openDirectory, removeXattr, setXattr } from '#storage/snapshots/system-calls.ts';
import { planUpdate } from '#storage/snapshots/update-plan.ts';
import { anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { rot, unnoticed } from '#test/fixtures/rot.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const MIB = 1024 * 1024;
const partsAt = (path: string) => [{ name: 'work', path }];
const capture = async (path: string, previous: ChunkId | null = null): Promise<ChunkId> =>
  (await trees.capture({ set: path, parts: partsAt(path), previous }, never)).root;

async function restored(fill: (source: string) => void) {
  const [source, copy] = [fs.mkdtempSync(join(dir, 'source-')), fs.mkdtempSync(join(dir, 'copy-'))];
  fill(source);
  const from = await capture(source);
  const parts = partsAt(copy);
  await trees.restore(from, parts, never);
  const update = (root: ChunkId, signal = never) => trees.update({ set: copy, from, root, parts }, signal);
  return { source, copy, from, update };
}

function sample(source: string): void {
  fs.mkdirSync(join(source, 'dir'));
  for (const name of ['dir/a', 'dir/b', 'c']) fs.writeFileSync(join(source, name), name);
}

it('turns any tree into any other', async () => {
  await fc.assert(
    fc.property(anyTree, anyTree, fc.nat(100), async (before, added, share) => {
      const { copy, update } = await restored((source) => makeTree(source, before));
      const next = fs.mkdtempSync(join(dir, 'source-'));
      makeTree(next, [...before.filter((_, i) => (i * 37) % 100 < share), ...added.slice(0, 10)]);
      expect(await update(await capture(next))).toEqual({});
      expect(describeTree(copy)).toEqual(describeTree(next));
    }),
    { numRuns: Number(process.env.TASKORG_TEST_RESTORES ?? 5) },
  );
}, 600_000);

it('patches files, changes kinds, drops attributes, and keeps the time of a directory that gains a name', async () => {
  const { source, copy, from, update } = await restored((path) => {
    sample(path);
    for (const name of ['pages', 'sparse']) fs.writeFileSync(join(path, name), bytesOf(2 * MIB, 1));
    fs.mkdirSync(join(path, 'was-directory/below'), { recursive: true });
    fs.symlinkSync('c', join(path, 'link'));
    const fd = openDirectory(undefined, path) as number;
    setXattr(fd, 'c', { name: 'user.gone', value: Buffer.from('x') });
    close(fd);
  });
  const at = (name: string): string => join(source, name);
  rot(at('pages'), MIB);
  fs.truncateSync(at('sparse'), MIB / 2);
  fs.truncateSync(at('sparse'), 3 * MIB);
  fs.rmSync(at('was-directory'), { recursive: true });
  fs.renameSync(at('link'), at('was-directory'));
  fs.mkdirSync(at('link'), 0o500);
  unnoticed(at('dir'), () => fs.renameSync(at('dir/a'), at('dir/z')));
  const fd = openDirectory(undefined, source) as number;
  removeXattr(fd, 'c', 'user.gone');
  close(fd);
  expect(await update(await capture(source, from))).toEqual({});
  expect(describeTree(copy)).toEqual(describeTree(source));
});

it('reads and touches only what differs', async () => {
  const { source, copy, from } = await restored((path) => {
    for (let i = 0; i < 2000; i++) fs.writeFileSync(join(path, `file${i}`), '');
  });
  fs.writeFileSync(join(source, 'file1000'), 'changed');
  const job = { from, root: await capture(source, from), parts: partsAt(copy) };
  const chunks = openChunkFiles(chunksIn(dir));
  let loads = 0;
  const counting = { has: (id: ChunkId) => chunks.has(id), load: (id: ChunkId) => ++loads && chunks.load(id) };
  const plan = planUpdate(job, counting as unknown as typeof chunks, () => {});
  chunks.close();
  expect(plan.parts.flatMap(({ changes }) => [...changes].map(({ path }) => path))).toEqual(['file1000']);
  // Two roots and two leaves.
  expect(loads).toBe(4);
});

it.each<[string, (source: string, copy: string) => AbortSignal | undefined]>([
  ['changed since its restore', (_, copy) => void fs.writeFileSync(join(copy, 'c'), 'by hand')],
  ['changed since its restore', (_, copy) => void fs.writeFileSync(join(copy, 'a'), 'by hand')],
  [
    'in no snapshot',
    (source, copy) => {
      fs.rmSync(join(source, 'dir'), { recursive: true });
      fs.writeFileSync(join(copy, 'dir/new'), 'by hand');
      return undefined;
    },
  ],
  ['cancelled', () => AbortSignal.abort()],
])('changes nothing if it refuses: %s', async (why, change) => {
  const { source, copy, from, update } = await restored(sample);
  for (const name of ['a', 'c']) fs.appendFileSync(join(source, name), 'more');
  const signal = change(source, copy);
  const before = describeTree(copy);
  expect(await update(await capture(source, from), signal)).toEqual({ refused: expect.stringContaining(why) });
  expect(describeTree(copy)).toEqual(before);
});

it('leaves a change of much of the content to a restore, which has more threads', async () => {
  const { source, copy, from, update } = await restored((path) => {
    fs.writeFileSync(join(path, 'table'), '');
    fs.truncateSync(join(path, 'table'), 600 * MIB);
  });
  fs.writeFileSync(join(source, 'table'), Buffer.alloc(260 * MIB, 1), { flag: 'r+' });
  expect(await update(await capture(source, from))).toEqual({ refused: expect.any(String), isMostlyNew: false });
  expect(fs.statSync(join(copy, 'table')).blocks).toBe(0);
});

it('restores and updates only some parts of a snapshot on request', async () => {
  const source = fs.mkdtempSync(join(dir, 'source-'));
  const all = ['volume/a', 'volume/b'].map((name) => ({ name, path: join(source, name) }));
  const captureWith = async (text: string): Promise<ChunkId> => {
    for (const { path } of all) {
      fs.mkdirSync(path, { recursive: true });
      fs.writeFileSync(join(path, 'file'), text);
    }
    return (await trees.capture({ set: source, parts: all, previous: null }, never)).root;
  };
  const parts = [{ name: 'volume/b', path: join(source, 'copy') }];
  const from = await captureWith('first');
  await trees.restore(from, parts, never, { skipsOtherParts: true });
  const root = await captureWith('second');
  expect(await trees.update({ from, root, parts }, never)).toHaveProperty('refused');
  expect(await trees.update({ from, root, parts, skipsOtherParts: true }, never)).toEqual({});
  expect(describeTree(join(source, 'copy'))).toEqual(describeTree(join(source, 'volume/b')));
});

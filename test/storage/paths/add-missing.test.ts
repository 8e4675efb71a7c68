import * as fs from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { databaseWarnings, withWholeDatabases } from '#model/databases.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { findMissing, moveIn } from '#storage/paths/add-missing.ts';
import { planWithDatabases } from '#storage/paths/databases.ts';
import { extract, graft } from '#storage/paths/graft.ts';
import { SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { anyTree, makeTree } from '#test/fixtures/random-trees.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
afterAll(() => Promise.all([store.close(), end()]));

const fresh = () => fs.mkdtempSync(join(dir, 'tree-'));
const reader = (root: ChunkId) =>
  new SnapshotReader(root, chunksIn(dir).dataKeys, async (ids) => ids.map((id) => store.raw(id) as Uint8Array));
const snapshot = async (path: string) =>
  reader((await trees.capture({ set: path, parts: [{ name: 'work', path }], previous: null }, never)).root);

function treeOf(names: string, content = 'old'): string {
  const top = fresh();
  for (const name of names.split(' ')) {
    fs.mkdirSync(join(top, name, '..'), { recursive: true });
    fs.writeFileSync(join(top, name), content);
  }
  return top;
}

/** `meanwhile` is what the application does after the plan. */
async function addMissing(source: SnapshotReader, directory: string, path: string, meanwhile = () => {}) {
  const { missing, isWanted } = await findMissing(source, source, path, { directory, atMs: Date.now() });
  const staged = fresh();
  if (missing.added > 0)
    await trees.restore(
      await extract(store, source, path, false, path, { isWanted }),
      [{ name: 'work', path: staged }],
      never,
    );
  const copied = fs.readdirSync(staged, { recursive: true }).sort();
  meanwhile();
  return { ...missing, ...moveIn(staged, directory), copied };
}

it('puts any deleted tree back exactly', async () => {
  await fc.assert(
    fc.property(anyTree, async (tree) => {
      const top = fresh();
      const inner = join(top, 'a/b');
      fs.mkdirSync(inner, { recursive: true });
      makeTree(
        inner,
        tree.filter(({ kind }) => kind !== 'whiteout'),
      );
      const [before, source] = [describeTree(join(top, 'a')), await snapshot(top)];
      fs.rmSync(join(top, 'a'), { recursive: true });
      expect(await addMissing(source, top, 'work/a/b')).toMatchObject({ added: before.length - 1, left: 0, kept: [] });
      expect(describeTree(join(top, 'a'))).toEqual(before);
    }),
    { numRuns: 12, seed: 108 },
  );
});

it('copies only what a folder lacks, and keeps what the application has changed or creates meanwhile', async () => {
  const top = treeOf('d/changed d/same d/gone d/raced d/sub/gone d/sub/raced');
  fs.linkSync(join(top, 'd/same'), join(top, 'd/twin'));
  const source = await snapshot(top);
  for (const name of ['gone', 'raced', 'sub', 'twin']) fs.rmSync(join(top, 'd', name), { recursive: true });
  fs.writeFileSync(join(top, 'd/changed'), 'newer');
  const done = await addMissing(source, top, 'work/d', () => {
    fs.mkdirSync(join(top, 'd/sub'));
    for (const name of ['d/raced', 'd/sub/raced']) fs.writeFileSync(join(top, name), 'newer');
  });
  expect(done).toMatchObject({ kept: ['work/d/changed'], taken: ['d/raced', 'd/sub/raced'] });
  expect(done.copied).toEqual(['d', 'd/gone', 'd/raced', 'd/sub', 'd/sub/gone', 'd/sub/raced', 'd/twin']);
  const read = (name: string) => fs.readFileSync(join(top, 'd', name), 'utf8');
  expect(['gone', 'sub/gone', 'twin', 'changed', 'raced', 'sub/raced'].map(read).join()).toBe(
    'old,old,old,newer,newer,newer',
  );
});

it.each([
  ['its folder', 'd', ''],
  ['its own name', 'd/file', 'file'],
])('writes nothing through a link that takes the place of %s', async (_, name, target) => {
  const [top, outside] = [treeOf('d/file'), fresh()];
  const [source, before] = [await snapshot(top), describeTree(outside)];
  fs.rmSync(join(top, 'd/file'));
  const swapped = await addMissing(source, top, 'work/d/file', () => {
    fs.rmSync(join(top, name), { recursive: true, force: true });
    fs.symlinkSync(join(outside, target), join(top, name));
  });
  expect(swapped.taken[0]).toBe(name);
  expect(await addMissing(source, top, 'work/d/file')).toMatchObject({ added: 0, kept: [`work/${name}`] });
  expect(describeTree(outside)).toEqual(before);
});

it('sees a database that only the live directory shows', async () => {
  const top = treeOf('store photo');
  const source = await snapshot(top);
  fs.renameSync(join(top, 'store'), join(top, 'store-wal'));
  fs.rmSync(join(top, 'photo'));
  const touches = async (path: string) =>
    (await findMissing(source, source, path, { directory: top, atMs: 0 })).missing.touchesDatabase;
  expect([await touches('work/store'), await touches('work/photo')]).toEqual([true, false]);
});

it.each([
  ['s/app', false, ['work/s/app partial']],
  ['s', false, ['work/s/app partial']],
  ['s', true, ['work/s/app whole']],
  ['pg/base/1', true, ['work/pg partial']],
  ['pg', false, ['work/pg partial']],
  ['pg', true, ['work/pg whole']],
  ['level/000003.ldb', false, ['work/level partial']],
  ['s/photo', false, []],
])('the plan for %s, with delete %s, names %j', async (path, deletes, expected) => {
  const names = 's/app s/photo pg/PG_VERSION pg/base/1 level/CURRENT level/MANIFEST-000002 level/000003.ldb';
  const [source, present] = [await snapshot(treeOf(names)), await snapshot(treeOf(`${names} s/app-wal`, 'new'))];
  const { databases } = await planWithDatabases(present, source, `work/${path}`, deletes);
  expect(databases.map((one) => `${one.path} ${one.isPartial ? 'partial' : 'whole'}`)).toEqual(expected);
  expect(databaseWarnings(databases, '')).toHaveLength(expected.filter((one) => one.endsWith('partial')).length);
});

it("deletes a database's log wherever it is in the index, and nothing else", async () => {
  // The names between the two files fill several leaves.
  const others = Array.from({ length: 2500 }, (_, i) => `app-m${i}`);
  const [source, present] = [
    await snapshot(treeOf('app')),
    await snapshot(treeOf(['app', 'app-wal', ...others].join(' '), 'new')),
  ];
  const { path, exact } = withWholeDatabases(
    'work/app',
    (await planWithDatabases(present, source, 'work/app', false)).databases,
  );
  const { root } = await graft(
    store,
    present,
    reader(await extract(store, source, path, false, path, { exact })),
    path,
    false,
    exact,
  );
  const into = fresh();
  await trees.restore(root, [{ name: 'work', path: into }], never);
  expect((await present.part(path)).leaves.length).toBeGreaterThan(2);
  expect([fs.readdirSync(into).sort(), fs.readFileSync(join(into, 'app'), 'utf8')]).toEqual([
    ['app', ...others].sort(),
    'old',
  ]);
});

import * as fs from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, expect, it } from 'vitest';
import { close, openDirectory, setXattr } from '#storage/snapshots/system-calls.ts';
import { anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { rot, unnoticed } from '#test/fixtures/rot.ts';
import { describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const MIB = 1024 * 1024;
const partsAt = (path: string) => [{ name: 'work', path }];

async function restored(fill: (source: string) => void) {
  const [source, copy] = [fs.mkdtempSync(join(dir, 'source-')), fs.mkdtempSync(join(dir, 'copy-'))];
  fill(source);
  const { root } = await trees.capture({ set: source, parts: partsAt(source), previous: null }, never);
  await trees.restore(root, partsAt(copy), never);
  const repair = (options = {}, path = copy) =>
    trees.repair(root, partsAt(path), { keepEdits: false, background: false, ...options }, never);
  return { source, copy, repair, at: (name: string) => join(copy, name) };
}

function sample(source: string): void {
  fs.mkdirSync(join(source, 'dir'));
  fs.writeFileSync(join(source, 'dir/small'), 'small');
  fs.writeFileSync(join(source, 'medium'), bytesOf(300_000, 1));
  fs.linkSync(join(source, 'medium'), join(source, 'name2'));
  fs.symlinkSync('medium', join(source, 'link'));
}

it('finds nothing in any tree or in its restored copy', async () => {
  await fc.assert(
    fc.property(anyTree, async (tree) => {
      const { source, copy, repair } = await restored((path) => makeTree(path, tree));
      for (const path of [source, copy]) expect(await repair({}, path)).toMatchObject({ repaired: [], mismatch: '' });
    }),
    { numRuns: 10 },
  );
});

it.each([false, true])('repairs content, holes, sizes and attributes (background: %s)', async (background) => {
  const { source, copy, repair, at } = await restored((path) => {
    sample(path);
    fs.writeFileSync(join(path, 'large'), bytesOf(18 * MIB, 2));
    fs.writeFileSync(join(path, 'sparse'), 'start');
    fs.truncateSync(join(path, 'sparse'), 8 * MIB);
    for (const name of ['cut', 'mode', 'xattr']) fs.writeFileSync(join(path, name), bytesOf(5000, 3));
  });
  // One stripe at a time, so that no thread's share is left out.
  for (const offset of [0, 18 * MIB - 1]) {
    rot(at('large'), offset);
    expect((await repair({ background })).repaired).toEqual(['work/large']);
  }
  rot(at('dir/small'), 4);
  rot(at('medium'), 200_000);
  rot(at('sparse'), 5 * MIB);
  unnoticed(at('cut'), () => fs.truncateSync(at('cut'), 10));
  fs.chmodSync(at('mode'), 0o777);
  fs.chmodSync(at('dir'), 0o777);
  const fd = openDirectory(undefined, copy) as number;
  const hasXattr = setXattr(fd, 'xattr', { name: 'user.extra', value: Buffer.from('x') });
  close(fd);
  const names = ['cut', 'dir', 'dir/small', 'medium', 'mode', 'sparse', ...(hasXattr ? ['xattr'] : [])];
  expect(await repair({ background })).toMatchObject({ repaired: names.map((name) => `work/${name}`), mismatch: '' });
  expect(describeTree(copy)).toEqual(describeTree(source));
});

it('finds damage of every kind when small and large files are checked on separate threads', async () => {
  const { source, copy, repair, at } = await restored((path) => {
    sample(path);
    for (let i = 0; i < 2048; i++) fs.writeFileSync(join(path, `dir/${i}`), `${i}`);
    for (const name of ['large', 'mode']) fs.writeFileSync(join(path, name), bytesOf(17 * MIB + 1, 2));
    fs.truncateSync(join(path, 'large'), 128 * MIB);
  });
  expect(await repair()).toMatchObject({ repaired: [], mismatch: '' });
  const names = ['dir/0', 'dir/1', 'large', 'medium'];
  for (const name of names) rot(at(name), name === 'large' ? 17 * MIB : 0);
  fs.chmodSync(at('mode'), 0o777);
  expect((await repair()).repaired).toEqual([...names, 'mode'].map((name) => `work/${name}`));
  expect(describeTree(copy)).toEqual(describeTree(source));
  unnoticed(copy, () => fs.rmSync(at('large')));
  expect((await repair()).mismatch).toBe('work/large is missing');
  unnoticed(copy, () => fs.writeFileSync(at('extra'), bytesOf(MIB, 3)));
  expect((await repair()).mismatch).toBe('work/extra is not in the backup');
});

it.each<[string, (at: (name: string) => string) => void]>([
  ['dir/small is missing', (at) => fs.rmSync(at('dir/small'))],
  ['dir is missing', (at) => fs.rmSync(at('dir'), { recursive: true })],
  ['dir/extra is not in the backup', (at) => fs.writeFileSync(at('dir/extra'), '')],
  ['zzz is not in the backup', (at) => fs.mkdirSync(at('zzz'))],
  ['dir/small was modified', (at) => fs.utimesSync(at('dir/small'), 1, 1)],
  ['dir/small has another type', (at) => fs.renameSync(at('link'), at('dir/small'))],
  [
    'link has another target',
    (at) => {
      fs.rmSync(at('link'));
      fs.symlinkSync('other', at('link'));
    },
  ],
  [
    'name2 is no longer a hard link',
    (at) => {
      fs.rmSync(at('name2'));
      fs.copyFileSync(at('medium'), at('name2'));
    },
  ],
])('reports that %s', async (mismatch, change) => {
  const { repair, at } = await restored(sample);
  change(at);
  expect((await repair()).mismatch).toBe(`work/${mismatch}`);
});

it('keeps edits if told to, and still repairs rot and reports a file that vanished without a trace', async () => {
  const { copy, repair, at } = await restored(sample);
  fs.writeFileSync(at('dir/small'), 'edited');
  fs.utimesSync(at('dir/small'), 1, 1);
  fs.writeFileSync(at('added'), 'new');
  fs.rmSync(at('link'));
  fs.utimesSync(copy, 1, 1);
  fs.chmodSync(at('medium'), 0o640);
  const edited = describeTree(copy);
  rot(at('medium'), 7);
  expect(await repair({ keepEdits: true })).toMatchObject({ repaired: ['work/medium'], mismatch: '' });
  expect(describeTree(copy)).toEqual(edited);
  unnoticed(at('dir'), () => fs.rmSync(at('dir/small')));
  expect((await repair({ keepEdits: true })).mismatch).toBe('work/dir/small is missing');
});

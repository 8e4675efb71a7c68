import { linkSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { all, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

function treeWith(name: string, files: readonly string[]) {
  const path = join(dir, name);
  for (const file of files) {
    mkdirSync(join(path, file, '..'), { recursive: true });
    writeFileSync(join(path, file), '1234');
  }
  return { path, parts: [{ name: 'work', path }] };
}

it('follows a change of the excluded paths, although no directory has changed', async () => {
  const { parts } = treeWith('excluded', ['a/inner/one', 'a/two', 'b/three']);
  await expect.poll(async () => (await trees.measure({ parts }, never)).fingerprint).toBeDefined();
  let previous: ChunkId | null = null;
  async function filesWithout(...excluded: string[]): Promise<string[]> {
    previous = (await trees.capture({ set: 'excluded', parts, previous, excluded }, never)).root;
    return (await all(trees.list(previous, never))).flat().flatMap(({ path, kind }) => (kind === 'file' ? path : []));
  }
  expect(await filesWithout()).toEqual(['work/a/inner/one', 'work/a/two', 'work/b/three']);
  expect(await filesWithout('a/inner')).toEqual(['work/a/two', 'work/b/three']);
  expect(await filesWithout('b')).toEqual(['work/a/inner/one', 'work/a/two']);
  expect(await filesWithout()).toEqual(['work/a/inner/one', 'work/a/two', 'work/b/three']);
});

it('measures what a capture would store, with a fingerprint that only changes to that affect', async () => {
  const { path, parts } = treeWith('measured', ['one', 'skipped/two']);
  linkSync(join(path, 'one'), join(path, 'same'));
  const measure = () => trees.measure({ parts, excluded: ['skipped'] }, never);
  await expect.poll(async () => (await measure()).fingerprint).toBeDefined();
  const before = await measure();
  expect(before.sizeBytes).toBe(4);
  writeFileSync(join(path, 'skipped/two'), 'other');
  expect(await measure()).toEqual(before);
  writeFileSync(join(path, 'one'), '4321');
  await expect.poll(async () => (await measure()).fingerprint).toBeDefined();
  expect((await measure()).fingerprint).not.toBe(before.fingerprint);
});

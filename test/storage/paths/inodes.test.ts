import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { FileRanges } from '#storage/paths/file-ranges.ts';
import { type Inode, Inodes } from '#storage/paths/inodes.ts';
import { SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { all, chunksIn, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
afterAll(() => Promise.all([store.close(), end()]));

async function snapshotOf(fill: (path: string) => void) {
  const path = fs.mkdtempSync(join(dir, 'tree-'));
  fill(path);
  const { root } = await trees.capture({ set: path, parts: [{ name: 'work', path }], previous: null }, never);
  const fetched: ChunkId[] = [];
  const reader = new SnapshotReader(root, chunksIn(dir).dataKeys, async (ids) => {
    fetched.push(...ids);
    return ids.map((id) => store.raw(id) as Uint8Array);
  });
  return { reader, fetched };
}

const namesIn = async (inodes: Inodes, directory: Inode): Promise<string[]> =>
  (await all(inodes.children(directory, 0))).map(([{ entry }]) => entry.name);

/** Long paths make many leaves of few files. */
function fillWithLinks(path: string): void {
  const deep = join(path, 'b', ...Array.from({ length: 14 }, () => 'd'.repeat(250)));
  fs.mkdirSync(deep, { recursive: true });
  for (let i = 0; i < 2500; i++) fs.writeFileSync(join(deep, `${i}`), '');
  fs.writeFileSync(join(path, 'a'), 'shared');
  fs.linkSync(join(path, 'a'), join(path, 'c'));
}

it('lists a folder without reading its subtree, and separates hard links if the index is too large to search', async () => {
  const { reader, fetched } = await snapshotOf(fillWithLinks);
  const { leaves } = await reader.part('work');
  const inodes = await Inodes.open(reader, 'work', 10);
  const top = await inodes.get(1);
  expect(await namesIn(inodes, top)).toEqual(['a', 'b', 'c']);
  expect(fetched.length).toBeLessThan(leaves.length / 3);
  const [a, c] = [await inodes.lookUp(top, 'a'), await inodes.lookUp(top, 'c')] as [Inode, Inode];
  expect([a.links, c.links, a.number === c.number]).toEqual([1, 1, false]);
  const content = await new FileRanges(reader, inodes).read(await inodes.get(c.number), 0, 4096);
  expect(Buffer.concat(content).toString()).toBe('shared');
  const joined = await Inodes.open(reader, 'work');
  expect(await joined.lookUp(top, 'c')).toMatchObject({ number: a.number, links: 2 });
});

it('fetches few chunks twice when many files are read side by side', async () => {
  const [FILES, FILE_BYTES, READ_BYTES] = [16, 3 * 1024 * 1024, 128 * 1024];
  const { reader, fetched } = await snapshotOf((path) => {
    for (let i = 0; i < FILES; i++) fs.writeFileSync(join(path, `${i}`), randomBytes(FILE_BYTES));
  });
  const inodes = await Inodes.open(reader, 'work');
  const ranges = new FileRanges(reader, inodes);
  const files = await all(inodes.children(await inodes.get(1), 0));
  // The kernel asks for two ranges of a file at a time.
  for (let start = 0; start < FILE_BYTES; start += 2 * READ_BYTES)
    for (const [, file] of files) for (const at of [start, start + READ_BYTES]) await ranges.read(file, at, READ_BYTES);
  expect(fetched.length).toBeLessThan(1.3 * new Set(fetched).size);
});

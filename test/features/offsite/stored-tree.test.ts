import { hash, randomBytes } from 'node:crypto';
import { linkSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { openStoredTree } from '../../../src/features/offsite/restore/stored-tree.ts';
import type { ChunkId } from '../../../src/model/backups.ts';
import type { TreeEntry } from '../../../src/ports/data-trees.ts';
import { layoutOf, pathOf } from '../../../src/storage/chunks/layout.ts';
import { chunksIn, never, treesForTest } from '../../fixtures/trees.ts';

it('reads a path from its own chunks and the index alone', async () => {
  const { trees, dir, end } = treesForTest();
  onTestFinished(end);
  const path = join(dir, 'data');
  const content = randomBytes(1_500_000);
  mkdirSync(join(path, 'a/b'), { recursive: true });
  writeFileSync(join(path, 'a/b/first'), content);
  linkSync(join(path, 'a/b/first'), join(path, 'a/b/second'));
  writeFileSync(join(path, 'a/bulk'), randomBytes(4_000_000));
  const { root } = await trees.capture({ set: 'db.0', parts: [{ name: 'volume/data', path }], previous: null }, never);
  const store = chunksIn(dir);
  let downloadedBytes = 0;
  async function* download(ids: Iterable<ChunkId>) {
    for (const id of ids) {
      const stored = readFileSync(pathOf(layoutOf(store.dir), id));
      downloadedBytes += stored.length;
      yield { id, stored };
    }
  }
  const tree = await openStoredTree(download, store.dataKeys, root);
  expect([await tree.has('volume/data/a/bu'), await tree.has('volume/other')]).toEqual([false, false]);
  const items: (TreeEntry | Uint8Array)[] = [];
  for await (const item of tree.read('volume/data/a/b')) items.push('path' in item ? item : Buffer.from(item));
  expect(items.flatMap((item) => ('path' in item ? item.path.slice('volume/'.length) : []))).toEqual([
    ...['data', 'data/a', 'data/a/b'],
    ...['data/a/b/first', 'data/a/b/second'],
  ]);
  const read = Buffer.concat(items.filter((item) => item instanceof Uint8Array));
  expect(hash('sha256', read)).toBe(hash('sha256', Buffer.concat([content, content])));
  expect(downloadedBytes).toBeLessThan(content.length + 10_000);
});

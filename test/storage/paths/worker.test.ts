import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { SnapshotPaths, type SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import { type FetchChunks, SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { all, chunksIn, never, treesForTest } from '#test/fixtures/trees.ts';

const FILES = 700;
const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
const blobs: Pick<BlobService, 'register'> = { register: () => {} };
const paths = new SnapshotPaths(blobs as BlobService, chunksIn(dir));
afterAll(() => Promise.all([paths.close(), store.close(), end()]));

/** Its long paths give it an index that is larger than the thread's cache. */
async function snapshotOf(content: string): Promise<ChunkId> {
  const path = fs.mkdtempSync(join(dir, 'tree-'));
  const deep = join(path, ...Array.from({ length: 14 }, () => 'd'.repeat(250)));
  fs.mkdirSync(deep, { recursive: true });
  for (let i = 0; i < FILES; i++) fs.writeFileSync(join(deep, `${i}`), content);
  return (await trees.capture({ set: path, parts: [{ name: 'work', path }], previous: null }, never)).root;
}

const raw = (ids: readonly ChunkId[]) => ids.map((id) => store.raw(id) as Uint8Array);

it('gives each of two pending requests its own chunks, when the later one is answered first', async () => {
  const [present, source] = [await snapshotOf('now'), await snapshotOf('earlier')];
  // The comparison pushes both roots out of the cache, and the search for databases then asks for them together.
  const asked: ChunkId[] = [];
  const overtaken = Promise.withResolvers<void>();
  const sourceOf = (root: ChunkId): SnapshotSource => ({
    root,
    fetch: async (ids) => {
      const isAgain = ids[0] === root && asked.includes(root);
      if (ids[0] === root) asked.push(root);
      if (isAgain && root === present) await overtaken.promise;
      if (isAgain && root === source) setImmediate(overtaken.resolve);
      return raw(ids);
    },
  });
  const { counts } = await paths.call('plan', [present, source].map(sourceOf), { path: 'work' }, never);
  expect(counts).toEqual({ added: 0, changed: FILES, removed: 0 });
  expect(asked).toEqual([source, present, present, source]);
});

it("reports a holder's timeout as a timeout", async () => {
  const fetch = () => Promise.reject(new TaskOrgError('timeout', 'node2 did not answer'));
  const call = paths.call('parts', [{ root: store.store(Buffer.from('a')).id, fetch }], { path: '' }, never);
  await expect(call).rejects.toMatchObject({ code: 'timeout', message: 'node2 did not answer' });
});

it('calls a chunk damaged only if it is also wrong when it is fetched again', async () => {
  const ids = ['one', 'two'].map((text) => store.store(Buffer.from(text)).id);
  async function read(wrong: Uint8Array | undefined, times: number, keys = chunksIn(dir).dataKeys): Promise<string> {
    const fetch: FetchChunks = async (some) =>
      raw(some).map((stored, i) => (some[i] === ids[1] && times-- > 0 ? (wrong as Uint8Array) : stored));
    const chunks = await all(new SnapshotReader(undefined, keys, fetch).chunks(ids));
    return chunks.map(([, plain]) => Buffer.from(plain)).join(' ');
  }
  expect(await read(Buffer.from('noise'), 1)).toBe('one two');
  await expect(read(Buffer.from('noise'), 2)).rejects.toThrow(`chunk ${ids[1]} of the backup is damaged`);
  await expect(read(undefined, 2)).rejects.toThrow(`chunk ${ids[1]} of the backup was not delivered`);
  await expect(read(undefined, 0, [new Uint8Array(32)])).rejects.toThrow('a data key that this machine does not have');
});

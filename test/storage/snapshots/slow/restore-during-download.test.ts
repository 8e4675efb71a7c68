import { randomBytes } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import { openChunkStore } from '#storage/chunks/chunk-store.ts';
import type { ChunkId } from '#model/backups.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import { all, chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

// A restore that begins while its chunks are still on their way.

const [here, there] = [treesForTest(), treesForTest()];
const from = openChunkStore(chunksIn(here.dir));
const to = openChunkStore(chunksIn(there.dir));
afterAll(async () => {
  await Promise.all([from.close(), to.close()]);
  await Promise.all([here.end(), there.end()]);
});

async function snapshot(name: string): Promise<{ readonly root: ChunkId; readonly ids: readonly ChunkId[] }> {
  const source = join(here.dir, name);
  mkdirSync(source);
  writeFileSync(join(source, 'large'), randomBytes(12_000_000));
  for (let i = 0; i < 300; i++) writeFileSync(join(source, `small-${i}`), randomBytes(10_000));
  const { root } = await here.trees.capture(
    { set: name, parts: [{ name: 'work', path: source }], previous: null },
    never,
  );
  return { root, ids: (await all(here.trees.chunksOf(root, never))).flat() };
}
const part = (name: string) => [{ name: 'work', path: join(there.dir, name) }];

/** A few at a time, and each is seen by the threads of the restore before the next leaves. */
async function send(ids: readonly ChunkId[]): Promise<void> {
  for (let at = 0; at < ids.length; at += 10) {
    const some = ids.slice(at, at + 10);
    const stored = await from.raw(some, Number.POSITIVE_INFINITY, never);
    await to.accept(
      some.map((id, i) => ({ id, stored: stored[i] }) as StoredBytes),
      1000,
      never,
    );
  }
}

it('waits for each chunk, and ends with the last', async () => {
  const { root, ids } = await snapshot('whole');
  // The restore can read the last chunk, and end, while the store is still flushing it.
  let isLastSent = false;
  const download = send(ids.slice(0, -1)).then(() => {
    isLastSent = true;
    return send(ids.slice(-1));
  });
  await there.trees.restore(root, part('whole'), never, { download });
  expect(isLastSent).toBe(true);
  await download;
  expect(describeTree(join(there.dir, 'whole'))).toEqual(describeTree(join(here.dir, 'whole')));
});

it('fails when the download fails or is cancelled, without holding up other restores', async () => {
  const { root, ids } = await snapshot('half');
  const lost = Promise.withResolvers<void>();
  const download = send(ids.slice(0, ids.length / 2)).then(() => lost.promise);
  const failing = there.trees.restore(root, part('half'), never, { download });
  const stillFailing = expect(failing).rejects.toThrow('the holders are gone');
  // Begins when the first has ended, or its own chunks are here, which they are; meanwhile any other restore goes its way.
  const other = await snapshot('other');
  await send(other.ids);
  await there.trees.restore(other.root, part('other'), never, { download: Promise.resolve() });
  lost.reject(new Error('the holders are gone'));
  await stillFailing;

  const leaving = new AbortController();
  const left = there.trees.restore(root, part('left'), leaving.signal, { download: new Promise(() => {}) });
  const ended = expect(left).rejects.toMatchObject({ code: 'aborted' });
  leaving.abort();
  await ended;
});

import { once } from 'node:events';
import {
  closeSync,
  ftruncateSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  readSync,
  rmSync,
  statSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, describe, expect, it } from 'vitest';
import { openDirectoryTrees } from '#storage/snapshots/directory-trees.ts';
import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { anyLargeTree, anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { all, chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

/** TASKORG_TEST_FILES=100000: as many as a large volume has. Making and removing them takes a busy disk minutes. */
const FILES = Number(process.env.TASKORG_TEST_FILES ?? 10_000);
/** Beyond what 32 bits can say. */
const AT = 4_500_000_000;

const { trees, dir, end } = treesForTest();
afterAll(end);

describe('a snapshot and what is restored from it', () => {
  it('are the same in every byte, name, owner, mode, time, link, hole and attribute, for any tree', async () => {
    await fc.assert(
      fc.property(fc.oneof(anyTree, anyLargeTree), async (entries) => {
        const source = mkdtempSync(join(dir, 'source-'));
        makeTree(source, entries);
        const part = { name: 'volume/data', path: source };
        const { root, files } = await trees.capture({ set: source, parts: [part], previous: null }, never);
        const target = mkdtempSync(join(dir, 'target-'));
        const restored = await trees.restore(root, [{ ...part, path: target }], never);
        expect(describeTree(target)).toEqual(describeTree(source));
        expect(restored.files).toBe(files);
        // Nothing changed: nothing is read, and the snapshot is the same.
        const again = await trees.capture({ set: source, parts: [part], previous: root }, never);
        expect(again).toMatchObject({ root, newChunks: 0 });
        // Without the first capture's scan cache, the restored tree gives the same snapshot.
        const copy = await trees.capture({ set: target, parts: [{ ...part, path: target }], previous: null }, never);
        expect(copy.root).toBe(root);
      }),
      // As many as a busy machine manages.
      { numRuns: lacks('soak') ? 10 : 25, plugins: [fc.interruptAfterTimeLimit(120_000)] },
    );
  }, 180_000);

  it("of a container's layer: as much as it may be, and left out where the task does not want it", async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    writeFileSync(join(source, 'log'), bytesOf(300_000, 7));
    const parts = ['layer', 'work'].map((name) => ({ name, path: source }));
    const small = openDirectoryTrees({
      ...{ dir: join(dir, 'small'), chunks: chunksIn(dir), captures: 1, restorers: 1 },
      layerBytes: 100_000,
    });
    const tried = (name: string) =>
      small.capture({ set: name, parts: parts.filter((p) => p.name === name), previous: null }, never);
    await expect(tried('layer')).rejects.toMatchObject({ code: 'too_large' });
    expect((await tried('work')).sizeBytes).toBe(300_000);
    await small.close();
    const { root } = await trees.capture({ set: 'both', parts, previous: null }, never);
    const target = mkdtempSync(join(dir, 'target-'));
    await trees.restore(root, [{ name: 'work', path: target }], never);
    expect(describeTree(target)).toEqual(describeTree(source));
    await expect(trees.restore(root, [{ name: 'layer', path: target }], never)).rejects.toThrow('part "work"');
  });

  it('lists names in order, reads single files, and names every chunk, index first', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    mkdirSync(join(source, 'logs'));
    writeFileSync(join(source, 'logs', 'a.log'), bytesOf(500_000, 7));
    linkSync(join(source, 'logs', 'a.log'), join(source, 'logs', 'b.log'));
    writeFileSync(Buffer.concat([Buffer.from(`${source}/caf`), Buffer.from([0xe9])]), 'latin');
    writeFileSync(join(source, 'café'), 'utf8');
    const { root } = await trees.capture(
      { set: source, parts: [{ name: 'work', path: source }], previous: null },
      never,
    );
    const files = (await all(trees.list(root, never))).flat();
    expect(files.map((f) => [f.path, f.kind, f.sizeBytes])).toEqual([
      ['work', 'directory', 0],
      ['work/café', 'file', 4],
      ['work/caf\\xe9', 'file', 5],
      ['work/logs', 'directory', 0],
      ['work/logs/a.log', 'file', 500_000],
      ['work/logs/b.log', 'file', 500_000],
    ]);
    const content = async (path: string): Promise<Buffer> => Buffer.concat(await all(trees.read(root, path, never)));
    expect((await content('work/caf\\xe9')).toString()).toBe('latin');
    expect((await content('work/logs/b.log')).equals(readFileSync(join(source, 'logs', 'a.log')))).toBe(true);
    await expect(content('work/none')).rejects.toMatchObject({ code: 'not_found' });
    const chunks = (await all(trees.chunksOf(root, never))).flat();
    expect(chunks[0]).toBe(root);
    expect(new Set(chunks).size).toBe(chunks.length);
  });

  it('tell what one snapshot has beyond another at the cost of the change', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    for (let i = 0; i < 5000; i++) writeFileSync(join(source, `file${i}`), `content ${i} `.repeat(20));
    const request = { set: source, parts: [{ name: 'work', path: source }] };
    const chunksIn = async (root: ChunkId, than?: ChunkId): Promise<ChunkId[]> =>
      (await all(trees.chunksOf(root, never, than))).flat();
    const first = await trees.capture({ ...request, previous: null }, never);
    writeFileSync(join(source, 'file2500'), 'changed');
    rmSync(join(source, 'file17'));
    const second = await trees.capture({ ...request, previous: first.root }, never);
    const [before, after, beyond] = [
      await chunksIn(first.root),
      await chunksIn(second.root),
      await chunksIn(second.root, first.root),
    ];
    expect(beyond[0]).toBe(second.root);
    // Whoever has the first one and takes this has all of the second.
    expect(new Set([...before, ...beyond])).toEqual(new Set([...before, ...after]));
    expect(beyond.length).toBeLessThan(10);
    expect(after.length).toBeGreaterThan(5 * beyond.length);
    expect(await chunksIn(second.root, second.root)).toEqual([second.root]);
    // An earlier snapshot that is not here tells nothing, and hinders nothing.
    expect(await chunksIn(second.root, chunkIdOf(Buffer.alloc(32)))).toEqual(after);
  });

  it('keep the holes of a file of 5 GiB, on the disk and in the store', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    const fd = openSync(join(source, 'image'), 'w');
    writeSync(fd, 'a little', AT);
    ftruncateSync(fd, 5 * 2 ** 30);
    closeSync(fd);
    const part = { name: 'work', path: source };
    const { root, newBytes, sizeBytes } = await trees.capture({ set: source, parts: [part], previous: null }, never);
    expect(sizeBytes).toBe(5 * 2 ** 30);
    expect(newBytes).toBeLessThan(10_000);
    const target = mkdtempSync(join(dir, 'target-'));
    await trees.restore(root, [{ ...part, path: target }], never);
    const restored = statSync(join(target, 'image'));
    expect([restored.size, restored.blocks]).toEqual([5 * 2 ** 30, statSync(join(source, 'image')).blocks]);
    const again = openSync(join(target, 'image'), 'r');
    const bytes = Buffer.alloc(10);
    readSync(again, bytes, 0, 10, AT - 1);
    closeSync(again);
    expect(bytes.toString()).toBe('\0a little\0');
  });

  it.skipIf(lacks('soak'))(
    `have ${FILES} small files`,
    async () => {
      const source = mkdtempSync(join(dir, 'source-'));
      for (let d = 0; d < FILES / 500; d++) {
        mkdirSync(join(source, `d${d}`));
        for (let f = 0; f < 500; f++) writeFileSync(join(source, `d${d}/f${f}`), `${d} ${f}`);
      }
      const part = { name: 'work', path: source };
      const { root, files, newChunks } = await trees.capture({ set: source, parts: [part], previous: null }, never);
      expect(files).toBe(FILES);
      // Packed: the store has no file for each of them.
      expect(newChunks).toBeLessThan(1000);
      const target = [{ ...part, path: join(dir, 'many') }];
      expect(await trees.restore(root, target, never)).toMatchObject({ files });
      expect(await trees.difference(root, target, never)).toBe('');
    },
    600_000,
  );

  it('leave out a socket, and nothing beside it', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    const server = createServer().listen(join(source, 'socket'));
    await once(server, 'listening');
    writeFileSync(join(source, 'table'), 'rows');
    const part = { name: 'work', path: source };
    const { root } = await trees.capture({ set: source, parts: [part], previous: null }, never);
    server.close();
    const target = mkdtempSync(join(dir, 'target-'));
    await trees.restore(root, [{ ...part, path: target }], never);
    expect(readdirSync(target)).toEqual(['table']);
  });

  it('pack what is left of a chunk anew when most of its files have changed', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    for (let i = 0; i < 100; i++) writeFileSync(join(source, `file${i}`), `first ${i} `.repeat(50));
    const request = { set: source, parts: [{ name: 'work', path: source }] };
    const chunksIn = async (root: ChunkId): Promise<ChunkId[]> => (await all(trees.chunksOf(root, never))).flat();
    const first = await trees.capture({ ...request, previous: null }, never);
    const pack = (await chunksIn(first.root)).at(-1) as ChunkId;
    // In order of their names file9 stands near the end of the pack, and file1 near its beginning.
    for (let i = 0; i < 100; i++)
      if (i !== 1 && i !== 9) writeFileSync(join(source, `file${i}`), `second ${i} `.repeat(50));
    const second = await trees.capture({ ...request, previous: first.root }, never);
    expect(await chunksIn(second.root)).toContain(pack);
    const third = await trees.capture({ ...request, previous: second.root }, never);
    expect(await chunksIn(third.root)).not.toContain(pack);
    expect(Buffer.concat(await all(trees.read(third.root, 'work/file9', never))).toString()).toBe(
      'first 9 '.repeat(50),
    );
  });

  it('do not depend on how lately a file of several names was written', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    const capture = (set: string) =>
      trees.capture({ set, parts: [{ name: 'work', path: source }], previous: null }, never);
    await capture('starts the thread');
    writeFileSync(join(source, 'a'), 'one file');
    linkSync(join(source, 'a'), join(source, 'b'));
    writeFileSync(join(source, 'c'), 'another');
    const fresh = await capture('fresh');
    while (Date.now() - statSync(join(source, 'c')).ctimeMs < 200) await capture('getting older');
    const rested = await capture('rested');
    expect(rested.root).toBe(fresh.root);
  });
});

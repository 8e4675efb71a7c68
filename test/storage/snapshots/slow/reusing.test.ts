import {
  appendFileSync,
  chmodSync,
  closeSync,
  existsSync,
  ftruncateSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, describe, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { describeTree, never, treesForTest } from '#test/fixtures/trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const MIB = 1024 * 1024;
const within = (path: string, work: (fd: number) => void): void => {
  const fd = openSync(path, 'r+');
  work(fd);
  closeSync(fd);
};

/** A source, and its first snapshot restored elsewhere. */
async function restored(source: string) {
  const capture = async (previous: ChunkId | null): Promise<ChunkId> =>
    (await trees.capture({ set: source, parts: [{ name: 'work', path: source }], previous }, never)).root;
  const root = await capture(null);
  const former = mkdtempSync(join(dir, 'former-'));
  await trees.restore(root, [{ name: 'work', path: former }], never);
  return { root, former, capture };
}

/** The source as it is now, restored beside what stands in `former`. */
async function restoreBeside(root: ChunkId, former: string, is: ChunkId): Promise<string> {
  const target = mkdtempSync(join(dir, 'target-'));
  const parts = (path: string) => [{ name: 'work', path }];
  await trees.restore(is, parts(target), never, { former: { root, parts: parts(former) } });
  return target;
}

describe('a restore beside an earlier snapshot', () => {
  it('is as exact as any, whatever the two trees have in common', async () => {
    await fc.assert(
      fc.property(anyTree, anyTree, fc.nat(100), async (before, added, share) => {
        const source = mkdtempSync(join(dir, 'source-'));
        makeTree(source, before);
        const { root, former } = await restored(source);
        // The same tree again without some of its names, and others in their place.
        const next = mkdtempSync(join(dir, 'source-'));
        makeTree(next, [...before.filter((_, i) => (i * 37) % 100 < share), ...added.slice(0, 10)]);
        const parts = [{ name: 'work', path: next }];
        const is = await trees.capture({ set: next, parts, previous: null }, never);
        expect(describeTree(await restoreBeside(root, former, is.root))).toEqual(describeTree(next));
      }),
      { numRuns: lacks('soak') ? 10 : 25, plugins: [fc.interruptAfterTimeLimit(60_000)] },
    );
  });

  it('moves what is the same, and writes into large files only what changed', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    mkdirSync(join(source, 'db'));
    const names = ['pages', 'log', 'sparse', 'shrunk', 'mode', 'resting', 'note', 'db/small'] as const;
    for (const [i, name] of names.entries()) writeFileSync(join(source, name), bytesOf(i < 6 ? 12 * MIB : 2000, i));
    const { root, former, capture } = await restored(source);
    const inodes = new Map(names.map((name) => [name, statSync(join(former, name)).ino]));

    within(join(source, 'pages'), (fd) => writeSync(fd, 'changed in place', 7 * MIB));
    appendFileSync(join(source, 'log'), bytesOf(300_000, 99));
    within(join(source, 'sparse'), (fd) => {
      ftruncateSync(fd, 5 * MIB);
      ftruncateSync(fd, 11 * MIB);
      writeSync(fd, 'after a hole', 9 * MIB);
    });
    within(join(source, 'shrunk'), (fd) => ftruncateSync(fd, 6 * MIB + 17));
    chmodSync(join(source, 'mode'), 0o400);
    writeFileSync(join(source, 'note'), 'another');
    utimesSync(join(source, 'db/small'), 1, 2);

    const target = await restoreBeside(root, former, await capture(root));
    expect(describeTree(target)).toEqual(describeTree(source));
    const isTaken = (name: (typeof names)[number]): boolean => statSync(join(target, name)).ino === inodes.get(name);
    expect(names.filter(isTaken)).toEqual(names.filter((name) => name !== 'note'));
  });

  it('takes nothing where anything was changed since, or where its index is gone', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    for (const name of ['a', 'b']) writeFileSync(join(source, name), bytesOf(9 * MIB, 5));
    const { root, former, capture } = await restored(source);
    appendFileSync(join(source, 'b'), 'more');
    const is = await capture(root);
    const untouched = async (with_: ChunkId): Promise<void> => {
      const target = await restoreBeside(with_, former, is);
      expect(describeTree(target)).toEqual(describeTree(source));
      rmSync(target, { recursive: true });
      expect(['a', 'b'].every((name) => existsSync(join(former, name)))).toBe(true);
    };
    await untouched(chunkIdOf(Buffer.alloc(32)));
    // Somebody's own copy of a file that would be written to.
    linkSync(join(former, 'b'), join(dir, 'kept'));
    await untouched(root);
    rmSync(join(dir, 'kept'));
    within(join(former, 'a'), (fd) => writeSync(fd, 'touched by hand', 100));
    await untouched(root);
    renameSync(join(former, 'a'), join(former, 'c'));
    const target = await restoreBeside(root, former, is);
    expect(describeTree(target)).toEqual(describeTree(source));
  });
});

import {
  appendFileSync,
  chmodSync,
  closeSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import * as fc from 'fast-check';
import { afterAll, describe, expect, it } from 'vitest';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { loadRestoreCache, recordRestored } from '#storage/snapshots/restore-cache.ts';
import { RACY_MS } from '#storage/snapshots/tree.ts';
import type { ChunkId } from '#model/backups.ts';
import { anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const MIB = 1024 * 1024;
const parts = (path: string) => [{ name: 'work', path }];
const capture = (path: string, previous: ChunkId | null) =>
  trees.capture({ set: path, parts: parts(path), previous }, never);

/** Until what was just written is surely told from what is written next. */
async function settled(): Promise<void> {
  const from = Date.now();
  while (Date.now() <= from + 2 * RACY_MS) await delay(RACY_MS);
}

/** The tree restored as a data set of its own. */
async function restored(source: string): Promise<{ readonly root: ChunkId; readonly target: string }> {
  const { root } = await capture(source, null);
  const target = mkdtempSync(join(dir, 'target-'));
  await trees.restore(root, parts(target), never, { set: target });
  await settled();
  return { root, target };
}

const bytesRead = (): number => Number(/rchar: (\d+)/.exec(readFileSync('/proc/self/io', 'latin1'))?.[1]);

describe('the first snapshot after a restore', () => {
  it('reads nothing of what was not touched, and of a large file that was, stores what changed', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    writeFileSync(join(source, 'pages'), bytesOf(32 * MIB, 0));
    writeFileSync(join(source, 'resting'), bytesOf(5 * MIB, 1));
    for (let i = 0; i < 100; i++) writeFileSync(join(source, `small-${i}`), bytesOf(20_000, i));
    const { root, target } = await restored(source);

    const before = bytesRead();
    expect(await capture(target, root)).toMatchObject({ root, newChunks: 0 });
    expect(bytesRead() - before).toBeLessThan(2 * MIB);

    const again = await restored(source);
    const fd = openSync(join(again.target, 'pages'), 'r+');
    writeSync(fd, 'changed in place', 17 * MIB);
    closeSync(fd);
    const changed = await capture(again.target, root);
    expect(changed.newBytes).toBeLessThan(3 * MIB);
    const copy = mkdtempSync(join(dir, 'copy-'));
    await trees.restore(changed.root, parts(copy), never);
    expect(describeTree(copy)).toEqual(describeTree(again.target));
  });

  it('trusts a file that the restore touched in its last millisecond, and none touched later', async ({
    onTestFinished,
  }) => {
    const source = mkdtempSync(join(dir, 'source-'));
    writeFileSync(join(source, 'a'), bytesOf(200_000, 1));
    const { root, target } = await restored(source);
    const chunks = openChunkFiles(chunksIn(dir));
    onTestFinished(() => chunks.close());
    const job = { root, previous: root, parts: parts(target), cachePath: join(dir, 'note') };
    const isTrusted = (restoreEndedAt: number) => {
      recordRestored(job.cachePath, job, restoreEndedAt);
      return loadRestoreCache(job, chunks, () => {})?.parts[0]?.root.children[0]?.known;
    };
    // What Date.now() returns at the instant of the change.
    const changedAt = Number(statSync(join(target, 'a'), { bigint: true }).ctimeMs);
    expect([isTrusted(changedAt), isTrusted(changedAt - 1)]).toEqual([true, false]);
  });

  it('sees every change, also under the old time', async () => {
    const change: Record<string, (at: string) => void> = {
      'content, and its time set back': (at) => {
        const { mtime } = statSync(join(at, 'a'));
        writeFileSync(join(at, 'a'), bytesOf(200_000, 77));
        utimesSync(join(at, 'a'), mtime, mtime);
      },
      'another file of the same size and time in its place': (at) => {
        const { mtime } = statSync(join(at, 'a'));
        writeFileSync(join(at, 'new'), bytesOf(200_000, 78));
        utimesSync(join(at, 'new'), mtime, mtime);
        renameSync(join(at, 'new'), join(at, 'a'));
      },
      mode: (at) => chmodSync(join(at, 'in/b'), 0o400),
      'a directory gone': (at) => rmSync(join(at, 'in'), { recursive: true }),
      'a file in the place of a directory': (at) => {
        rmSync(join(at, 'in'), { recursive: true });
        writeFileSync(join(at, 'in'), 'a file');
      },
      'one file more, deep down': (at) => appendFileSync(join(at, 'in/deep/new'), 'new'),
    };
    for (const [what, make] of Object.entries(change)) {
      const source = mkdtempSync(join(dir, 'source-'));
      mkdirSync(join(source, 'in/deep'), { recursive: true });
      for (const name of ['a', 'in/b', 'in/deep/c', 'z']) {
        writeFileSync(join(source, name), bytesOf(200_000, name.length));
        utimesSync(join(source, name), 1e9, 1e9);
      }
      const { root, target } = await restored(source);
      make(target);
      const copy = mkdtempSync(join(dir, 'copy-'));
      await trees.restore((await capture(target, root)).root, parts(copy), never);
      expect(describeTree(copy), what).toEqual(describeTree(target));
    }
  });

  it('reads all where the restored snapshot is not here any more', async () => {
    const source = mkdtempSync(join(dir, 'source-'));
    writeFileSync(join(source, 'a'), bytesOf(200_000, 3));
    const { root, target } = await restored(source);
    for (const shelf of readdirSync(join(dir, 'chunks')).filter((name) => name.length === 2))
      rmSync(join(dir, 'chunks', shelf), { recursive: true });
    const taken = await capture(target, root);
    expect(taken.newChunks).toBeGreaterThan(0);
    const copy = mkdtempSync(join(dir, 'copy-'));
    await trees.restore(taken.root, parts(copy), never);
    expect(describeTree(copy)).toEqual(describeTree(target));
  });

  it('is what a first look at everything would be, for any tree and what is added to it', async () => {
    await fc.assert(
      fc.property(anyTree, anyTree, async (entries, added) => {
        const source = mkdtempSync(join(dir, 'source-'));
        makeTree(source, entries);
        const { root, target } = await restored(source);
        expect(await capture(target, root)).toMatchObject({ root, newChunks: 0 });

        const again = await restored(source);
        mkdirSync(join(again.target, 'added'), { recursive: true });
        makeTree(join(again.target, 'added'), added);
        const copy = mkdtempSync(join(dir, 'copy-'));
        await trees.restore((await capture(again.target, root)).root, parts(copy), never);
        expect(describeTree(copy)).toEqual(describeTree(again.target));
      }),
      { numRuns: lacks('soak') ? 10 : 25, plugins: [fc.interruptAfterTimeLimit(60_000)] },
    );
  });
});

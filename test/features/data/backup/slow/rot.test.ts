import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { reconcileOrphanedData } from '#features/data/backup/service/orphaned-data.ts';
import { prefetchData } from '#features/data/backup/service/restore.ts';
import { createStandbys } from '#features/data/backup/service/standbys.ts';
import type { BackupRecord, ChunkId } from '#model/backups.ts';
import { type MonoMs, nodeId } from '#model/ids.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot, unnoticed } from '#test/fixtures/rot.ts';
import { all, describeTree, never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

const MIB = 1024 * 1024;
const FILES = { small: bytesOf(2000, 1), medium: bytesOf(300_000, 2), large: bytesOf(5 * MIB, 3) };
let cluster: DataCluster;
let now: number;
/** The task starts on `a`; `b` and `c` hold its backups. */
let contexts: Record<'a' | 'b' | 'c', BackupContext>;
type Name = keyof typeof contexts;

const at = (name: Name, file: string): string => join(cluster.volume(name), file);
const treeOn = (name: Name): string[] => describeTree(cluster.volume(name));
const idle = (name: Name): BackupContext => ({
  ...contexts[name],
  peer: { ...contexts[name].peer, replicas: () => [] },
});
const backUp = (name: Name): Promise<BackupRecord> => cluster.scheduler(contexts[name]).backUpNow(SET);
const rotAll = (name: Name): void => {
  for (const file of Object.keys(FILES)) rot(at(name, file), 1000);
};
async function startOn(name: Name): Promise<void> {
  cluster.records.close(cluster.slot);
  cluster.records.assign(cluster.slot, nodeId(name));
  await cluster.restore(contexts[name]);
}

beforeEach(async () => {
  cluster = new DataCluster(['a', 'b', 'c'], 2);
  now = 0;
  const open = async (name: Name): Promise<BackupContext> => {
    const ctx = await cluster.ctx(cluster.machines.add(name));
    return { ...ctx, standbyBytes: 100 * MIB, clock: { ...ctx.clock, mono: () => now as MonoMs } };
  };
  contexts = { a: await open('a'), b: await open('b'), c: await open('c') };
  fs.mkdirSync(cluster.volume('a'), { recursive: true });
  for (const [file, bytes] of Object.entries(FILES)) fs.writeFileSync(at('a', file), bytes);
  cluster.records.assign(cluster.slot, nodeId('a'));
  await backUp('a');
});
afterEach(() => cluster.machines.end());

const chunksOn = (name: Name) => chunkFilesOf({ dir: join(cluster.machines.dir, name) });
const largestChunk = (): ChunkId =>
  chunksOn('a').sort((x, y) => fs.statSync(y.path).size - fs.statSync(x.path).size)[0]?.id as ChunkId;
function rotChunks(name: Name, only?: ChunkId): void {
  for (const { id, path } of chunksOn(name)) if (only === undefined || id === only) rot(path, 50);
}

describe('a rotten standby', () => {
  beforeEach(() => prefetchData(idle('b'), SET, never));

  it('is repaired before the replica starts, and the next backup holds the right bytes', async () => {
    rotAll('b');
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
    expect(contexts.b.reuse.counts.repaired_files).toBe(3);
    fs.writeFileSync(at('b', 'other'), 'new');
    const { root } = await backUp('b');
    for (const [file, bytes] of Object.entries(FILES))
      expect(Buffer.concat(await all(contexts.c.trees.read(root, `volume/data/${file}`, never))).equals(bytes)).toBe(
        true,
      );
  });

  it.each(['at the start', 'in the background'])('is repaired when a newer backup takes its files %s', async (when) => {
    fs.appendFileSync(at('a', 'large'), 'more');
    await backUp('a');
    rotAll('b');
    if (when === 'in the background') await prefetchData(idle('b'), SET, never);
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
  });

  it.each([
    ['lost a file', () => fs.rmSync(at('b', 'small'))],
    ['gained a file', () => fs.writeFileSync(at('b', 'extra'), '')],
  ])('is restored again if it %s', async (_, change) => {
    unnoticed(cluster.volume('b'), change);
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
    expect(await contexts.b.local.aside()).toEqual([]);
  });

  it('is repaired from another holder when the chunks here rotted too', async () => {
    rotAll('b');
    rotChunks('b');
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
  });

  it('is still used, and repaired where possible, when no machine has one of its chunks or its hash', async () => {
    fs.truncateSync(join(cluster.machines.dir, 'b', 'chunks', 'known'));
    const lost = largestChunk();
    for (const name of ['a', 'b', 'c'] as const) rotChunks(name, lost);
    rot(at('b', 'small'), 0);
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
    expect(contexts.b.reuse.counts).toMatchObject({ repaired_files: 1, unchecked_files: 1 });
  });

  it('is checked by the hashes that its restore cached, without its chunks', async () => {
    const lost = largestChunk();
    for (const name of ['a', 'b', 'c'] as const) rotChunks(name, lost);
    await startOn('b');
    expect(contexts.b.reuse.counts.unchecked_files).toBe(0);
  });

  it('is not used when a file is known to be damaged and no machine has its chunk', async () => {
    await prefetchData(idle('b'), SET, never, 'scrub');
    const lost = largestChunk();
    for (const name of ['a', 'b', 'c'] as const) rotChunks(name, lost);
    for (const file of ['medium', 'large'] as const)
      unnoticed(at('b', file), () => fs.writeFileSync(at('b', file), Buffer.alloc(FILES[file].length)));
    await expect(startOn('b')).rejects.toMatchObject({ code: 'refused', retryable: true });
  });

  it('is still used when no machine has its index', async () => {
    for (const name of ['a', 'b', 'c'] as const) rotChunks(name, cluster.newest?.root);
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
    expect(contexts.b.reuse.counts.unchecked_files).toBe(1);
  });

  it('is checked while the lease runs out, and not again for a start that follows at once', async () => {
    rotAll('b');
    await prefetchData(idle('b'), SET, never, 'soon');
    expect(treeOn('b')).toEqual(treeOn('a'));
    const { checked_bytes } = contexts.b.reuse.counts;
    fs.writeFileSync(at('a', 'last'), 'write');
    await backUp('a');
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
    expect(contexts.b.reuse.counts.checked_bytes).toBe(checked_bytes);
  });

  it('is checked again for a start that follows later', async () => {
    await prefetchData(idle('b'), SET, never, 'soon');
    now += 60_000;
    rotAll('b');
    await startOn('b');
    expect(treeOn('b')).toEqual(treeOn('a'));
  });

  it('is scrubbed after five minutes and then hourly, whether or not it follows newer backups', async () => {
    const pass = createStandbys(idle('b'), never);
    await pass();
    for (const [waitMs, write] of [
      [300_000, false],
      [3_600_000, true],
    ] as const) {
      rotAll('b');
      now += waitMs - 30_000;
      await pass();
      expect(treeOn('b')).not.toEqual(treeOn('a'));
      if (write) fs.writeFileSync(at('a', 'other'), 'new');
      await backUp('a');
      now += 30_000;
      await pass();
      expect(treeOn('b')).toEqual(treeOn('a'));
    }
  });
});

describe('data that a stopped replica left', () => {
  beforeEach(async () => {
    cluster.records.release(cluster.slot);
    await reconcileOrphanedData(idle('a'), never);
  });
  const assign = async (name: Name): Promise<void> => {
    cluster.records.assign(cluster.slot, nodeId(name));
    await cluster.restore(contexts[name]);
  };

  it("is repaired at the next start there, which keeps an operator's edits", async () => {
    fs.writeFileSync(at('a', 'added'), 'by hand');
    const edited = treeOn('a');
    rotAll('a');
    await assign('a');
    expect(treeOn('a')).toEqual(edited);
  });

  it('gives way to the backup if the task ran elsewhere meanwhile; the edits become a branch', async () => {
    await assign('b');
    fs.writeFileSync(at('a', 'added'), 'by hand');
    rotAll('a');
    await startOn('a');
    expect(treeOn('a')).toEqual(treeOn('b'));
    await reconcileOrphanedData(contexts.a, never);
    const [branch] = cluster.records.latest.dataSets.get(SET)?.branches ?? [];
    const added = await all(contexts.a.trees.read(branch?.root as ChunkId, 'volume/data/added', never));
    expect(Buffer.concat(added).toString()).toBe('by hand');
  });
});

describe('a reader of damaged chunks', () => {
  const newest = (): BackupRecord => cluster.newest as BackupRecord;
  const contentsOn = async (name: Name): Promise<Buffer> => {
    const items = await all(contexts[name].trees.walk(newest().root, '', never));
    return Buffer.concat(items.filter((item) => item instanceof Uint8Array));
  };

  it.each([
    ['one is damaged', () => rotChunks('b', largestChunk())],
    ['all are damaged', () => rotChunks('b')],
    ['one is missing', () => fs.rmSync(chunksOn('b').find(({ id }) => id === largestChunk())?.path ?? '')],
  ])('fetches them and continues when %s', async (_, damage) => {
    damage();
    expect((await contentsOn('b')).equals(Buffer.concat([FILES.large, FILES.medium, FILES.small]))).toBe(true);
    damage();
    await contexts.b.trees.restore(newest().root, cluster.parts('b'), never);
    expect(treeOn('b')).toEqual(treeOn('a'));
  });

  it('fetches a snapshot whose index is damaged here', async () => {
    rotChunks('b');
    expect(await contexts.b.blobs.get(newest(), never)).toBeGreaterThan(0);
    expect(await contexts.b.trees.parts(newest().root, never)).toEqual(['volume/data']);
  });

  it('fails with the reason and leaves no file when no machine has a chunk', async () => {
    const lost = largestChunk();
    for (const name of ['a', 'b', 'c'] as const) rotChunks(name, lost);
    const failure = {
      code: 'not_found',
      message: expect.stringContaining('is damaged on this machine and cannot be repaired'),
    };
    await expect(contentsOn('b')).rejects.toMatchObject(failure);
    // When b asked for them, c set its damaged chunks aside, so now it only finds that they are missing.
    await expect(contexts.c.trees.restore(newest().root, cluster.parts('c'), never)).rejects.toMatchObject({
      code: 'not_found',
      message: expect.stringContaining('is incomplete on this machine and cannot be repaired'),
    });
    expect(fs.readdirSync(cluster.volume('c'))).toEqual([]);
  });
});

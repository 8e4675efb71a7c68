import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { backUp } from '#features/data/backup/service/back-up.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { comparePresent } from '#features/data/backup/service/differing-files.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import type { ChunkId } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot } from '#test/fixtures/rot.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';

const BLOCK = 4096;
/** `badBlock` of `inode` cannot be read, nor written in part, until a hole replaces it. `lostWrites` writes store zeros. */
const disk = vi.hoisted(() => ({ inode: 0, badBlock: -1, lostWrites: 0 }));

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));
vi.mock('node:fs', async (actual) => {
  const real = await actual<typeof fs>();
  const hits = (fd: number, at: number, length: number): boolean =>
    real.fstatSync(fd).ino === disk.inode && at < (disk.badBlock + 1) * 4096 && at + length > disk.badBlock * 4096;
  const failure = () => Object.assign(new Error('i/o error'), { code: 'EIO' });
  type Call = (fd: number, bytes: Uint8Array, from: number, length: number, at: number) => number;
  const readSync: Call = (fd, bytes, from, length, at) => {
    if (hits(fd, at, length)) throw failure();
    return real.readSync(fd, bytes, from, length, at);
  };
  const writeSync: Call = (fd, bytes, from, length, at) => {
    if (hits(fd, at + length - 1, 1)) throw failure();
    const isLost = real.readlinkSync(`/proc/self/fd/${fd}`).endsWith('/photo') && disk.lostWrites-- > 0;
    return real.writeSync(fd, isLost ? Buffer.alloc(from + length) : bytes, from, length, at);
  };
  return { ...real, readSync, writeSync };
});
vi.mock('#storage/snapshots/system-calls.ts', async (actual) => {
  const real = await actual<typeof import('#storage/snapshots/system-calls.ts')>();
  const punchHole: typeof real.punchHole = (fd, from, length) => {
    if (from === disk.badBlock * 4096 && length === 4096) disk.inode = 0;
    real.punchHole(fd, from, length);
  };
  return { ...real, punchHole };
});

const PHOTO_BYTES = 700_001;
let cluster: DataCluster;
let ctx: BackupContext;
let good: { root: ChunkId; tree: string[] };

const at = (path: string): string => join(cluster.volume('a'), path);
const tree = (): string[] => describeTree(cluster.volume('a'));
const inVolume = (...paths: string[]): string[] => paths.map((path) => `volume/data/${path}`);
const compare = (...paths: string[]) =>
  comparePresent(ctx, { set: SET, ...(paths.length > 0 && { paths: inVolume(...paths) }) }, never);
const finalBackup = async (): Promise<ChunkId> =>
  (await backUp(ctx, (await ctx.local.stamp(SET)) as LocalStamp, undefined, never)).root;

/** As for large data, whose start trusts the files that were in use a moment ago. */
async function restore(root: ChunkId): Promise<void> {
  const { id: taskId } = cluster.records.task;
  ctx.reuse.valid.set(SET, { root: (await ctx.local.stamp(SET))?.root as ChunkId, until: Number.POSITIVE_INFINITY });
  cluster.records.commit({ type: 'task.desire', taskId, desired: 'stopped', restart: false });
  cluster.records.commit({ type: 'backup.choose', set: SET, root });
  cluster.records.commit({ type: 'task.desire', taskId, desired: 'running', restart: false });
  cluster.records.assign(cluster.slot, nodeId('a'));
  await cluster.restore(ctx);
}

beforeEach(async () => {
  Object.assign(disk, { inode: 0, badBlock: -1, lostWrites: 0 });
  cluster = new DataCluster(['a', 'b'], 1);
  cluster.records.commit({ type: 'setting.set', key: 'cluster.version', value: `${RECORDS_VERSION}` });
  cluster.machines.add('b');
  ctx = await cluster.ctx(cluster.machines.add('a'));
  for (const folder of ['album', 'album-2']) fs.mkdirSync(at(folder), { recursive: true });
  fs.writeFileSync(at('album/photo'), bytesOf(PHOTO_BYTES, 1));
  fs.writeFileSync(at('album/note'), 'small');
  fs.writeFileSync(at('album-2/film'), bytesOf(200_000, 2));
  fs.linkSync(at('album-2/film'), at('link'));
  cluster.records.assign(cluster.slot, nodeId('a'));
  await cluster.scheduler(ctx).backUpNow(SET);
  good = { root: await finalBackup(), tree: tree() };
});
afterEach(() => cluster.machines.end());

test('only the named files are read, and one that was modified does not count', async () => {
  expect(await compare()).toEqual({ count: 0, paths: [], readBytes: PHOTO_BYTES + 200_005 });
  for (const path of ['album/photo', 'album/note', 'album-2/film']) rot(at(path), 2);
  const damaged = tree();
  expect((await compare('album')).paths).toEqual(inVolume('album/note', 'album/photo'));
  expect((await compare('album/photo', 'missing')).paths).toEqual(inVolume('album/photo'));
  expect((await compare('link')).paths).toEqual(inVolume('album-2/film'));
  expect(tree()).toEqual(damaged);
  fs.writeFileSync(at('album/note'), 'other');
  expect((await compare()).paths).toEqual(inVolume('album/photo', 'album-2/film'));
});

test('a file in any leaf of a large index is found', async () => {
  const names = Array.from({ length: 1500 }, (_, i) => `album/${String(i).padStart(4, '0')}-${'x'.repeat(200)}`);
  for (const name of names) fs.writeFileSync(at(name), name);
  await finalBackup();
  for (const name of names) rot(at(name), 0);
  expect((await compare(...names)).count).toBe(names.length);
  // More differ than the stamp can list.
  await compare('album');
  await restore(cluster.newest?.root as ChunkId);
  expect((await compare()).count).toBe(0);
}, 60_000);

test('the newest backup replaces a file that was found, also after a restart of the agent', async () => {
  rot(at('album/photo'), 500_000);
  const { ctimeMs } = fs.statSync(at('link'));
  await compare('album/photo');
  await cluster.machines.close('a');
  ctx = await cluster.ctx(cluster.machines.add('a'));
  await restore(good.root);
  expect([tree(), fs.statSync(at('link')).ctimeMs]).toEqual([good.tree, ctimeMs]);
  expect(ctx.reuse.counts.checked_bytes).toBeLessThan(4 * PHOTO_BYTES);
  expect((await ctx.local.stamp(SET))?.differing).toBeUndefined();
});

test('a file that the restore only moves is repaired under its new name', async () => {
  fs.renameSync(at('album/photo'), at('renamed'));
  await finalBackup();
  rot(at('renamed'), 500_000);
  expect((await compare()).paths).toEqual(inVolume('renamed'));
  await restore(good.root);
  expect(tree()).toEqual(good.tree);
});

test('a file whose last block cannot be read differs, and is repaired in place', async () => {
  const { ino } = fs.statSync(at('album/photo'));
  Object.assign(disk, { inode: ino, badBlock: Math.floor(PHOTO_BYTES / BLOCK) });
  expect((await compare()).paths).toEqual(inVolume('album/photo'));
  await restore(good.root);
  expect([disk.inode, fs.statSync(at('album/photo')).ino, tree()]).toEqual([0, ino, good.tree]);
});

test('a file that cannot be read fails the last backup only until a restore has found it', async () => {
  // A changed ctime makes the backup read the file, as a reboot does.
  fs.chmodSync(at('album/photo'), fs.statSync(at('album/photo')).mode);
  Object.assign(disk, { inode: fs.statSync(at('album/photo')).ino, badBlock: Math.floor(PHOTO_BYTES / BLOCK) });
  await expect(finalBackup()).rejects.toThrow();
  await compare('album/photo');
  expect([await finalBackup(), tree()]).toEqual([good.root, good.tree]);
});

test('a write that the disk loses during the restore is found and repeated', async () => {
  fs.rmSync(at('album/photo'));
  await finalBackup();
  disk.lostWrites = 1;
  await restore(good.root);
  expect([tree(), ctx.reuse.counts.repaired_files]).toEqual([good.tree, 1]);
});

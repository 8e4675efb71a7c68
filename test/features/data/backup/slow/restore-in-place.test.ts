import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { backUp } from '#features/data/backup/service/back-up.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { reconcileOrphanedData } from '#features/data/backup/service/orphaned-data.ts';
import { freeSpace, measureRestore } from '#features/data/backup/service/restore-needs.ts';
import type { ChunkId } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { liveFor } from '#test/fixtures/mortal.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot } from '#test/fixtures/rot.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));
vi.mock('#storage/snapshots/system-calls.ts', async (actual) =>
  (await import('#test/fixtures/mortal.ts')).countCalls(await actual<object>(), (name) => /^[a-z]/.test(name)),
);
vi.mock('node:fs', async (actual) =>
  (await import('#test/fixtures/mortal.ts')).countCalls(await actual<object>(), (name) => name.endsWith('Sync')),
);
vi.mock('node:fs/promises', async (actual) =>
  (await import('#test/fixtures/mortal.ts')).countCalls(await actual<object>(), () => true, true),
);

const KILL_EVERY = Number(process.env.TASKORG_TEST_KILL_EVERY ?? (lacks('soak') ? 29 : 5));

let cluster: DataCluster;
let ctx: BackupContext;
let older: { root: ChunkId; tree: string[] };

const at = (path: string): string => join(cluster.volume('a'), path);
const tree = (): string[] => describeTree(cluster.volume('a'));
/** Changes if the file is written, moved or created again. */
const identityOf = (path: string) =>
  (({ ino, ctimeNs }) => ({ ino, ctimeNs }))(fs.statSync(at(path), { bigint: true }));
const idle = (): BackupContext => ({ ...ctx, peer: { ...ctx.peer, replicas: () => [] } });
const kept = () => cluster.records.latest.dataSets.get(SET);

function desire(desired: 'running' | 'stopped'): void {
  cluster.records.commit({ type: 'task.desire', taskId: cluster.records.task.id, desired, restart: false });
}
function choose(root: ChunkId): void {
  desire('stopped');
  expect(cluster.records.commit({ type: 'backup.choose', set: SET, root }).result).toMatchObject({ ok: true });
}
function assign(): void {
  desire('running');
  cluster.records.assign(cluster.slot, nodeId('a'));
}
async function finalBackup(): Promise<{ root: ChunkId; tree: string[] }> {
  const { root } = await backUp(ctx, (await ctx.local.stamp(SET)) as never, undefined, never);
  return { root, tree: tree() };
}
async function restartAgent(): Promise<void> {
  await cluster.machines.close('a');
  ctx = await cluster.ctx(cluster.machines.add('a'));
}

beforeEach(async () => {
  cluster = new DataCluster(['a', 'b'], 1);
  cluster.records.commit({ type: 'setting.set', key: 'cluster.version', value: `${RECORDS_VERSION}` });
  cluster.machines.add('b');
  ctx = await cluster.ctx(cluster.machines.add('a'));
  fs.mkdirSync(at('album'), { recursive: true });
  for (const [i, name] of ['library', 'photo', 'album/one'].entries()) fs.writeFileSync(at(name), bytesOf(100_000, i));
  fs.writeFileSync(at('notes'), 'before');
  assign();
  older = { root: (await cluster.scheduler(ctx).backUpNow(SET)).root, tree: tree() };
  fs.rmSync(at('photo'));
  fs.rmSync(at('notes'));
  fs.mkdirSync(at('notes'));
  fs.renameSync(at('album'), at('renamed'));
  fs.linkSync(at('renamed/one'), at('notes/link'));
});
afterEach(() => cluster.machines.end());

test('only the files that differ are touched, also if the task stays stopped for a while', async () => {
  const { root } = await finalBackup();
  const library = identityOf('library');
  choose(older.root);
  await reconcileOrphanedData(idle(), never);
  assign();
  await cluster.restore(ctx);
  expect([tree(), identityOf('library')]).toEqual([older.tree, library]);
  expect(kept()?.branches.map((one) => one.root)).toEqual([root]);
});

test('writes that are in no backup become a branch first', async () => {
  const [before, library] = [tree(), identityOf('library')];
  choose(older.root);
  assign();
  await cluster.restore(ctx);
  expect([tree(), identityOf('library')]).toEqual([older.tree, library]);
  const [branch] = kept()?.branches ?? [];
  choose(branch?.root as ChunkId);
  assign();
  await cluster.restore(ctx);
  expect(tree()).toEqual(before);
});

test.each(['library', 'renamed/one', 'added'])(
  'an edit of %s while the task is stopped does not survive',
  async (path) => {
    await finalBackup();
    choose(older.root);
    fs.writeFileSync(at(path), 'edited');
    assign();
    await cluster.restore(ctx);
    expect(tree()).toEqual(older.tree);
  },
);

test('the files stay as they are while the chosen backup is out of reach', async () => {
  const newer = await finalBackup();
  const library = identityOf('library');
  await cluster.machines.close('a');
  for (const { path } of chunkFilesOf({ dir: join(cluster.machines.dir, 'a') })) fs.rmSync(path);
  await restartAgent();
  cluster.machines.down.add(nodeId('b'));
  choose(older.root);
  assign();
  await expect(cluster.restore(ctx)).rejects.toMatchObject({ code: 'not_found' });
  expect(tree()).toEqual(newer.tree);
  cluster.machines.down.clear();
  await cluster.restore(ctx);
  expect([tree(), identityOf('library')]).toEqual([older.tree, library]);
});

test('a chunk that is damaged on this machine is fetched again', async () => {
  await finalBackup();
  const library = identityOf('library');
  for (const { path } of chunkFilesOf({ dir: join(cluster.machines.dir, 'a') }))
    if (fs.statSync(path).size > 20_000) rot(path, 50);
  await restartAgent();
  choose(older.root);
  assign();
  await cluster.restore(ctx);
  expect([tree(), identityOf('library')]).toEqual([older.tree, library]);
});

test.each(['goes on', 'is undone'])('a restore that is killed at any step %s in place', async (next) => {
  const newer = await finalBackup();
  const library = identityOf('library');
  let [present, other] = [newer, older];
  let interruptedUpdates = 0;
  for (let calls = 0, wasHit = true; wasHit; calls += KILL_EVERY) {
    choose(other.root);
    assign();
    await cluster.machines.close('a');
    ({ wasHit } = await liveFor(calls, 'killed', async () =>
      cluster.restore(await cluster.ctx(cluster.machines.add('a'))),
    ));
    await restartAgent();
    if ((await ctx.local.stamp(SET))?.updatingTo !== undefined) interruptedUpdates++;
    if (next === 'goes on') [present, other] = [other, present];
    else {
      choose(present.root);
      assign();
    }
    await cluster.restore(ctx);
    expect([tree(), identityOf('library')], `killed at call ${calls}`).toEqual([present.tree, library]);
    expect((await finalBackup()).tree).toEqual(present.tree);
    expect(await ctx.local.aside()).toEqual([]);
  }
  expect(interruptedUpdates).toBeGreaterThan(1);
});

test('the check before a stop measures the present files, and records no backup', async () => {
  const backups = kept()?.backups;
  await cluster.scheduler(ctx).backUpAhead(SET);
  expect(kept()?.backups).toEqual(backups);
  const ask = (mode: 'fetch' | 'whole') =>
    measureRestore(ctx, { set: SET, root: older.root, holders: [], mode }, never);
  const [difference, whole] = [await ask('fetch'), await ask('whole')];
  expect(difference.growthBytes).toBe(102_400);
  expect(whole).toMatchObject({ writeBytes: 300_006, addedInodes: 6 });
  expect((await freeSpace(ctx, '/nowhere', SET)).disk.bytes).toBeGreaterThan(0);
  // The last backup still follows the one that is recorded.
  const { root } = await finalBackup();
  expect([cluster.newest?.root, cluster.newest?.parent, kept()?.branches]).toEqual([root, older.root, []]);
});

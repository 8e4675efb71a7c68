import { lutimesSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { prefetchData } from '#features/data/backup/service/restore.ts';
import { reconcileOrphanedData } from '#features/data/backup/service/orphaned-data.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import type { ChunkId } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { nodeId } from '#model/ids.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { type Fault, liveFor } from '#test/fixtures/mortal.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';

// A backup and a restore, each with a fault at one of its first system calls, then at a later one, and so on until one gets through.
// Real data layer, real disks. What a power cut makes of a disk is simulated: src/sim/chunks.
// TASKORG_TEST_KILL_EVERY=1: at every single call.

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

/** Killed at every n-th call; 1: at each. */
const EVERY = Number(process.env.TASKORG_TEST_KILL_EVERY ?? (lacks('soak') ? 21 : 7));
const strideOf = (fault: Fault): number => (fault === 'killed' ? EVERY : 1);

let cluster: DataCluster;
beforeEach(() => {
  // The target is not there yet when the others are asked to hold something.
  cluster = new DataCluster(['source', 'second', 'third', 'target'], 2);
  for (const name of ['second', 'third']) cluster.machines.add(name);
  cluster.records.assign(cluster.slot, nodeId('source'));
});
afterEach(() => cluster.machines.end());

/** An agent's life on the disk of its machine; `work` is all that it does. Resolves with whether the fault came before it was done. */
async function live(name: string, calls: number, fault: Fault, work: (ctx: BackupContext) => Promise<unknown>) {
  const { machines } = cluster;
  const { wasHit, error } = await liveFor(calls, fault, async () => work(await cluster.ctx(machines.add(name))));
  await machines.close(name);
  // Said as it is, whoever met it.
  if (fault === 'disk full' && error !== undefined) expect(toTaskOrgError(error)).toMatchObject({ code: 'disk_full' });
  return wasHit;
}
const always = Number.POSITIVE_INFINITY;
const backUp = (ctx: BackupContext): Promise<unknown> => cluster.scheduler(ctx).backUpNow(SET);

/** What a holder has of a backup, restored on a machine that had nothing. */
async function storedOn(holder: string, root: ChunkId): Promise<readonly string[]> {
  const { machines } = cluster;
  // Of the source what its disk has, whoever was killed there.
  if (holder === 'source') machines.add(holder);
  const observer = machines.add('observer');
  const path = mkdtempSync(join(machines.dir, 'seen-'));
  await observer.exchange.fetch(root, [nodeId(holder)], never);
  await observer.trees.restore(root, [{ name: 'volume/data', path }], never);
  const seen = describeTree(path);
  for (const file of chunkFilesOf(observer)) rmSync(file.path);
  for (const name of ['observer', 'source']) await machines.close(name);
  rmSync(path, { recursive: true });
  return seen;
}

/** Three states by turns, the same to the last time: else the store grows with each of them, and so does what there is to call. */
function write(dir: string, round: number): void {
  const name = `new${round % 3}`;
  for (const old of ['link', `new${(round + 2) % 3}`]) rmSync(join(dir, old), { recursive: true, force: true });
  mkdirSync(join(dir, name), { recursive: true });
  writeFileSync(join(dir, name, 'small'), name);
  writeFileSync(join(dir, 'large'), bytesOf(150_000, round % 3));
  symlinkSync(name, join(dir, 'link'));
  for (const path of ['large', 'link', `${name}/small`, name, '']) lutimesSync(join(dir, path), 1, 1);
}

it.each<Fault>(['killed', 'disk full'])(
  'the source %s at every step of a backup: what is recorded is whole on each holder, and the next one goes on',
  async (fault) => {
    const volume = cluster.volume('source');
    const written = new Map<ChunkId, readonly string[]>();
    let calls = 0;
    for (let wasHit = true, round = 0; wasHit; calls += strideOf(fault)) {
      write(volume, round++);
      const now = describeTree(volume);
      const before = cluster.newest?.root;
      wasHit = await live('source', calls, fault, backUp);
      const { newest } = cluster;
      if (newest !== undefined && newest.root !== before) written.set(newest.root, now);
      // The root may be the one before: after two interrupted rounds, the files are again what was last recorded.
      if (!wasHit) expect(newest && written.get(newest.root)).toEqual(now);
      const holder = newest?.holders[calls % newest.holders.length];
      if (newest !== undefined && holder !== undefined)
        expect(await storedOn(holder, newest.root)).toEqual(written.get(newest.root));
    }
    expect(calls).toBeGreaterThan(fault === 'killed' ? 100 : 5);
  },
);

it.each<Fault>(['killed', 'disk full'])(
  'the target %s at every step of a restore: the next start has all of it, and what stood there before is kept',
  async (fault) => {
    const { records, machines } = cluster;
    write(cluster.volume('source'), 1);
    const saved = describeTree(cluster.volume('source'));
    await live('source', always, 'killed', backUp);
    const { generation } = cluster.slot;
    machines.down.add(nodeId('source'));
    records.close(cluster.slot);
    records.assign(cluster.slot, nodeId('target'));

    const volume = cluster.volume('target');
    const stamp = { set: SET, taskId: records.task.id, parts: cluster.parts('target'), epochId: 'e1', settled: false };
    const old = { ...stamp, generation: { ...generation, g: generation.g - 1 }, root: null, parent: null };
    let calls = 0;
    for (let wasHit = true; wasHit; calls += strideOf(fault)) {
      // An old holder that comes back: it wrote this after its last backup.
      rmSync(join(machines.dir, 'target'), { recursive: true, force: true });
      mkdirSync(volume, { recursive: true });
      writeFileSync(join(volume, 'stale'), 'nowhere else');
      await live('target', always, 'killed', ({ local }) => local.write(old));

      wasHit = await live('target', calls, fault, (ctx) => cluster.restore(ctx));
      let kept: string[] = [];
      await live('target', always, 'killed', async (ctx) => {
        if (wasHit) await cluster.restore(ctx);
        const aside = (await ctx.local.aside()).flatMap(({ parts }) => parts);
        kept = aside.map(({ path }) => readFileSync(join(path, 'stale'), 'utf8'));
      });
      expect(describeTree(volume)).toEqual(saved);
      expect(kept).toEqual(['nowhere else']);
    }
    expect(calls).toBeGreaterThan(fault === 'killed' ? 100 : 5);
  },
);

const MOVE_FAULTS: Fault[] = lacks('soak') ? ['killed'] : ['killed', 'disk full'];

it.each(MOVE_FAULTS.flatMap((fault) => ['ahead of', 'after'].map((when) => [fault, when] as const)))(
  'the target %s at every step of restoring data %s a move: the replica starts with the newest, and nothing is left over',
  async (fault, when) => {
    const isAhead = when === 'ahead of';
    const { records, machines } = cluster;
    const [source, target] = [cluster.volume('source'), cluster.volume('target')];
    let calls = 0;
    for (let wasHit = true, round = 0; wasHit; calls += strideOf(fault)) {
      write(source, round++);
      await live('source', always, 'killed', backUp);
      const hitAhead = await live('target', isAhead ? calls : always, fault, (ctx) => prefetchData(ctx, SET, never));
      write(source, round++);
      await live('source', always, 'killed', backUp);
      const saved = describeTree(source);
      records.close(cluster.slot);
      records.assign(cluster.slot, nodeId('target'));
      const hitLater = await live('target', isAhead ? always : calls, fault, (ctx) => cluster.restore(ctx));
      wasHit = hitAhead || hitLater;
      await live('target', always, 'killed', async (ctx) => {
        if (hitLater) await cluster.restore(ctx);
        expect(describeTree(target)).toEqual(saved);
        await reconcileOrphanedData(ctx, never);
        expect(await ctx.local.aside()).toEqual([]);
      });
      expect(records.latest.dataSets.get(SET)?.branches).toEqual([]);
      records.close(cluster.slot);
      records.assign(cluster.slot, nodeId('source'));
      rmSync(join(machines.dir, 'target'), { recursive: true, force: true });
    }
    expect(calls).toBeGreaterThan(fault === 'killed' ? 100 : 5);
  },
);

import { execFileSync } from 'node:child_process';
import { hash } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { ReadingBudget } from '#core/backup/reading-budget.ts';
import { replacements } from '#core/state/replacements.ts';
import { BackgroundGate, LIGHT_BYTES } from '#features/data/backup/service/background-gate.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { reconcileOrphanedData } from '#features/data/backup/service/orphaned-data.ts';
import { prefetchData } from '#features/data/backup/service/restore.ts';
import { standbyFacts, standbyTimes } from '#features/data/backup/service/standby-status.ts';
import { createStandbys, freeStandbySpace } from '#features/data/backup/service/standbys.ts';
import { createTrials } from '#features/data/backup/service/trial-restore.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { type MonoMs, nodeId } from '#model/ids.ts';
import { KnownChunks } from '#storage/chunks/known-chunks.ts';
import { TreeWorkerMethods } from '#storage/snapshots/tree-worker.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot } from '#test/fixtures/rot.ts';
import { all, never } from '#test/fixtures/trees.ts';

// The task runs on `a`, and `b` keeps a standby, which a sparse file makes large.

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

const GIB = 1024 ** 3;
let cluster: DataCluster;
let now: number;
let freeBytes: number;
let source: BackupContext;
let holder: BackupContext;
let ctx: BackupContext;
let pass: () => Promise<void>;

const at = (name: string, file: string): string => join(cluster.volume(name), file);
const textsOn = (name: string): string[] => ['kept', 'log'].map((file) => fs.readFileSync(at(name, file), 'utf8'));
async function append(): Promise<void> {
  fs.appendFileSync(at('a', 'log'), 'line\n');
  await cluster.scheduler(source).backUpNow(SET);
}
async function refresh(afterMs = 30_000): Promise<void> {
  now += afterMs;
  await pass();
  await ctx.reuse.background?.done;
}
const gateOf = (isBusy: boolean): BackgroundGate =>
  new BackgroundGate({
    clock: ctx.clock,
    isUnderPressure: () => isBusy,
    memoryBytes: () => 8 * GIB,
    isBackingUp: () => false,
  });
/** Returns the bytes that were compared for the start. */
async function failOver(): Promise<number> {
  const before = ctx.reuse.counts.checked_bytes;
  cluster.records.close(cluster.slot);
  cluster.records.assign(cluster.slot, nodeId('b'));
  await cluster.restore(ctx);
  expect(textsOn('b')).toEqual(textsOn('a'));
  return ctx.reuse.counts.checked_bytes - before;
}

beforeEach(async () => {
  cluster = new DataCluster(['a', 'b'], 1);
  [now, freeBytes] = [0, 50 * GIB];
  source = await cluster.ctx(cluster.machines.add('a'));
  holder = await cluster.ctx(cluster.machines.add('b'));
  const statfs = async () => ({ bsize: 1, blocks: 100 * GIB, bavail: freeBytes, files: 0, ffree: 0 });
  ctx = {
    ...holder,
    standbyBytes: 10 * GIB,
    disk: { keepFreeBytes: 0, statfs },
    peer: { ...holder.peer, replicas: () => [] },
    clock: { ...holder.clock, mono: () => now as MonoMs },
  };
  pass = createStandbys(ctx, never);
  fs.mkdirSync(cluster.volume('a'), { recursive: true });
  for (const file of ['kept', 'sparse']) fs.writeFileSync(at('a', file), file);
  fs.truncateSync(at('a', 'sparse'), 2 * GIB);
  cluster.records.assign(cluster.slot, nodeId('a'));
  await append();
});
afterEach(() => {
  vi.restoreAllMocks();
  return cluster.machines.end();
});

it('a standby waits for a busy disk, but not for ever', async () => {
  pass = createStandbys({ ...ctx, gate: gateOf(true) }, never);
  await refresh();
  await refresh(299_000);
  expect(fs.existsSync(at('b', 'kept'))).toBe(false);
  await refresh(1000);
  expect(textsOn('b')).toEqual(textsOn('a'));
});

describe('a failover in the middle of the first restore of a standby', () => {
  const TABLE_BYTES = 6 * 1024 * 1024;
  const FILES = ['a-note', 'b-index', 'table', 'z-note'];
  const contentsOn = (name: string) => FILES.map((file) => hash('sha256', fs.readFileSync(at(name, file))));

  beforeEach(async () => {
    for (const [i, size] of [2000, 200_000, TABLE_BYTES, 2000].entries())
      fs.writeFileSync(at('a', FILES[i] as string), bytesOf(size, i + 1));
    await append();
  });

  /** Calls `meanwhile`, and begins the failover, when half of the table is written. Returns the bytes of large files written in all. */
  async function interrupt(meanwhile: () => void): Promise<number> {
    const { rememberPiece } = KnownChunks.prototype;
    let bytes = 0;
    let prefetch: Promise<void> | undefined;
    vi.spyOn(KnownChunks.prototype, 'rememberPiece').mockImplementation(function (this: KnownChunks, ...args) {
      rememberPiece.apply(this, args);
      bytes += args[2].length;
      if (prefetch !== undefined || bytes < TABLE_BYTES / 2) return;
      meanwhile();
      prefetch = prefetchData(ctx, SET, never, 'soon');
    });
    await refresh();
    await prefetch;
    return bytes;
  }

  it('finishes it at full speed, and reads only what was written before', async () => {
    const fill = vi.spyOn(TreeWorkerMethods.prototype, 'fill');
    expect(await interrupt(() => {})).toBeLessThan(TABLE_BYTES + 210_000);
    expect(fill.mock.lastCall?.[0]).toMatchObject({ job: { background: false }, shares: availableParallelism() });
    expect(ctx.reuse.counts.checked_bytes).toBeGreaterThan(TABLE_BYTES / 2);
    expect(ctx.reuse.counts.checked_bytes).toBeLessThan(TABLE_BYTES);
    await append();
    expect(await failOver()).toBe(0);
    expect(contentsOn('b')).toEqual(contentsOn('a'));
  });

  it('repairs what was damaged before', async () => {
    await interrupt(() => {
      for (const file of FILES.slice(0, 3)) rot(at('b', file), 100);
    });
    await failOver();
    expect(ctx.reuse.counts.repaired_files).toBe(3);
    expect(contentsOn('b')).toEqual(contentsOn('a'));
  });

  it('starts again if files were added or removed before', async () => {
    await interrupt(() => fs.renameSync(at('b', 'a-note'), at('b', 'stray')));
    await failOver();
    expect(fs.readdirSync(cluster.volume('b'))).toEqual(fs.readdirSync(cluster.volume('a')));
    expect(contentsOn('b')).toEqual(contentsOn('a'));
  });

  it('is expected to take the rest at the pace so far', async () => {
    fs.truncateSync(at('a', 'sparse'), GIB);
    fs.writeFileSync(at('a', 'z-sparse'), '');
    fs.truncateSync(at('a', 'z-sparse'), GIB + 1024 ** 2 * 100);
    await append();
    cluster.records.commit({ type: 'setting.set', key: VERSION_SETTING, value: '10' });
    let seen: unknown;
    await interrupt(() => {
      now += 1_000_000;
      seen = [standbyFacts(ctx), (standbyTimes(ctx)[0]?.ms ?? 0) > 500_000];
    });
    expect(seen).toEqual([[{ set: SET, percent: 40 }], true]);
    expect(standbyFacts(ctx)).toEqual([{ set: SET, percent: 100 }]);
  });
});

it('a test restore gives way to a failover, and records nothing', async () => {
  // Large enough to wait for the gate, and no larger, since the comparison reads holes too.
  fs.truncateSync(at('a', 'sparse'), 2 * LIGHT_BYTES);
  await append();
  const gate = gateOf(false);
  ctx = { ...ctx, gate };
  const { difference } = TreeWorkerMethods.prototype;
  const compared = vi.spyOn(TreeWorkerMethods.prototype, 'difference');
  compared.mockImplementationOnce(function (this: TreeWorkerMethods, call) {
    void gate.inForeground(async () => {});
    return difference.call(this, call);
  });
  const trials = createTrials(ctx, never);
  const verified = async () => {
    trials.begin();
    await trials.done;
    return cluster.records.latest.dataSets.get(SET)?.verified?.error;
  };
  expect(await gate.inForeground(verified)).toBeUndefined();
  expect(compared).not.toHaveBeenCalled();
  expect(await verified()).toBeUndefined();
  expect(compared).toHaveBeenCalledOnce();
  expect(await verified()).toBe('');
  const { interrupted } = gate;
  await failOver();
  expect(interrupted.aborted).toBe(true);
});

it('a test restore gives way to a restore or update of its task', async () => {
  fs.truncateSync(at('a', 'sparse'), 1024);
  await append();
  const open = new Map();
  vi.spyOn(replacements, 'all').mockImplementation(() => open);
  const replace = () => open.set('e'.repeat(32), { start: [cluster.records.task.id] });
  const restore = vi.fn(async (_root: unknown, _parts: unknown, signal: AbortSignal) => {
    replace();
    await once(signal, 'abort');
    throw signal.reason;
  });
  const trees = Object.create(holder.trees, {
    restore: { value: restore },
    parts: { value: holder.trees.parts.bind(holder.trees) },
  });
  const soon = (due: MonoMs, run: (now: MonoMs) => void) => {
    const timer = setTimeout(() => run(due), 10);
    return () => clearTimeout(timer);
  };
  const attempt = async (context: BackupContext) => {
    const trials = createTrials(
      { ...context, budget: new ReadingBudget(), clock: { ...context.clock, at: soon } },
      never,
    );
    trials.begin();
    await trials.done;
    return cluster.records.latest.dataSets.get(SET)?.verified?.error;
  };
  expect(await attempt({ ...holder, trees })).toBeUndefined();
  expect(await attempt({ ...holder, trees })).toBeUndefined();
  expect(restore).toHaveBeenCalledOnce();
  open.clear();
  expect(await attempt(holder)).toBe('');
});

it('a standby of several parts is scrubbed to its end, across a restart', async () => {
  fs.truncateSync(at('a', 'sparse'), 9 * GIB);
  fs.writeFileSync(at('a', 'z-last'), 'last');
  await append();
  await refresh();
  expect(ctx.budget.progress()).toMatchObject([{ doneBytes: 8 * GIB, finishedAt: null }]);
  for (const file of ['kept', 'z-last']) rot(at('b', file), 0);
  pass = createStandbys({ ...ctx, budget: new ReadingBudget(ctx.budget.progress()) }, never);
  await refresh();
  const isIntact = (file: string) => fs.readFileSync(at('b', file)).equals(fs.readFileSync(at('a', file)));
  expect(['kept', 'z-last'].map(isIntact)).toEqual([false, true]);
});

describe('a large standby', () => {
  beforeEach(() => refresh());

  it('follows backups and takes over without rewriting what has not changed, but reads it', async () => {
    const changedAt = (): number => fs.statSync(at('b', 'kept')).ctimeMs;
    const before = changedAt();
    await append();
    await refresh();
    expect(textsOn('b')).toEqual(textsOn('a'));
    expect(standbyTimes(ctx)[0]?.ms).toBeLessThan(1000);
    await append();
    expect(await failOver()).toBeGreaterThan(0);
    expect(changedAt()).toBe(before);
  });

  it('is repaired while the lease expires if it was altered, even before a refresh', async () => {
    rot(at('b', 'kept'), 0);
    await append();
    await refresh();
    await prefetchData(ctx, SET, never, 'soon');
    expect(ctx.reuse.counts.repaired_files).toBe(1);
    expect(await failOver()).toBe(0);
  });

  it('is not used after an update that failed midway', async () => {
    await append();
    let stamp: unknown;
    const update = async (): Promise<never> => {
      stamp = await ctx.local.stamp(SET);
      fs.writeFileSync(at('b', 'log'), 'half');
      throw new Error('EIO');
    };
    const { trees } = ctx;
    ctx = {
      ...ctx,
      trees: new Proxy(trees, { get: (_, name: 'update') => (name === 'update' ? update : trees[name]) }),
    };
    await failOver();
    expect(stamp).toMatchObject({ partial: true, settled: false });
  });

  it('is restored anew, and not read, if most of the data is new', async () => {
    fs.truncateSync(at('a', 'sparse'), 9 * GIB);
    await append();
    expect(await failOver()).toBe(0);
    expect(fs.statSync(at('b', 'sparse')).size).toBe(9 * GIB);
  });

  it('stays while its slot fails over', async () => {
    await append();
    cluster.records.close(cluster.slot);
    await reconcileOrphanedData(ctx, never);
    expect(fs.existsSync(at('b', 'kept'))).toBe(true);
  });

  it('is deleted before the disk fills, and returns only when there is room for it twice', async () => {
    // 6 GiB of the disk are never spare.
    for (const [freeGiB, isThere] of [
      [7.1, true],
      [6.9, false],
      [9.9, false],
      [10.1, true],
    ] as const) {
      freeBytes = freeGiB * GIB;
      await freeStandbySpace(ctx, never);
      await refresh();
      expect([fs.existsSync(at('b', 'kept')), standbyTimes(ctx)[0]?.ms !== null]).toEqual([isThere, isThere]);
    }
  });
});

it.skipIf(lacks('root', 'program:mkfs.ext4', 'file:/dev/loop-control'))(
  'repairs blocks that the disk damaged after the scrub, behind unchanged inodes and cached pages',
  async () => {
    const image = join(cluster.machines.dir, 'disk.img');
    const mountPoint = cluster.volume('b');
    const files = { table: bytesOf(300_000, 1), note: bytesOf(2000, 2) };
    for (const [name, bytes] of Object.entries(files)) fs.writeFileSync(at('a', name), bytes);
    await append();
    fs.mkdirSync(mountPoint, { recursive: true });
    execFileSync('mkfs.ext4', ['-q', '-b', '4096', image, '32M']);
    execFileSync('mount', ['-o', 'loop', image, mountPoint]);
    try {
      fs.rmdirSync(join(mountPoint, 'lost+found'));
      await refresh();
      const disk = fs.readFileSync(image);
      for (const bytes of Object.values(files)) rot(image, disk.indexOf(bytes.subarray(0, 64)));
      await failOver();
      expect(ctx.reuse.counts.repaired_files).toBe(2);
      fs.appendFileSync(at('b', 'table'), 'row');
      const { root } = await cluster.scheduler({ ...ctx, peer: holder.peer }).backUpNow(SET);
      const saved = Buffer.concat(await all(source.trees.read(root, 'volume/data/table', never)));
      expect(saved.equals(Buffer.concat([files.table, Buffer.from('row')]))).toBe(true);
    } finally {
      execFileSync('umount', ['--lazy', mountPoint]);
    }
  },
);

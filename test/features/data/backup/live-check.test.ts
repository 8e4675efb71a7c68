import { mkdirSync, mkdtempSync, readdirSync, readFileSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect, it, onTestFinished, vi } from 'vitest';
import { readCacheFile, writeCacheFile } from '#storage/snapshots/scan-cache.ts';
import { thinnable } from '#core/state/backup-retention.ts';
import { releaseHolds } from '#features/data/backup/core-checks.ts';
import { checkLive, completeStoppedBackup, startLiveChecks } from '#features/data/backup/service/live-check.ts';
import { backupAlerts } from '#features/monitoring/alerts/conditions.ts';
import { eventsOf, FIRST_ALERT_TYPES } from '#features/monitoring/alerts/model.ts';
import { type ChunkId, type DataSetRecord, MIN_SPAN_MS, newestBackup } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { monoMs, nodeId } from '#model/ids.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { never, untilTimesAreOld } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

/** A replica with one file and one backup. Its policy keeps two backups. */
async function setUp() {
  const cluster = new DataCluster(['n1'], 0);
  const { machines, records } = cluster;
  onTestFinished(() => machines.end());
  records.commit({ type: 'setting.set', key: VERSION_SETTING, value: '14' });
  const ctx = await cluster.ctx(machines.add('n1'));
  const volume = cluster.volume('n1');
  mkdirSync(volume);
  writeFileSync(join(volume, 'file'), 'good');
  records.assign(cluster.slot, nodeId('n1'));
  const scheduler = cluster.scheduler(ctx);
  await untilTimesAreOld();
  const first = await scheduler.backUpNow(SET);
  const set = () => records.latest.dataSets.get(SET) as DataSetRecord;
  const cacheDir = join(machines.dir, 'n1/trees/known');
  const cachePath = join(cacheDir, readdirSync(cacheDir)[0] as string);
  return {
    ...{ cluster, ctx, volume, scheduler, first, set },
    check: () => checkLive(ctx, scheduler, SET, never),
    alerts: () => backupAlerts(set()).map(({ type }) => type),
    editCache: (edit: (cache: { stats: Float64Array }) => object) =>
      writeCacheFile(cachePath, edit(readCacheFile(cachePath) as { stats: Float64Array })),
    async rotate(): Promise<void> {
      for (let i = 0; i < 3; i++) {
        writeFileSync(join(volume, 'counter'), String(Math.random()));
        await scheduler.backUpNow(SET);
      }
    },
    async fileIn(root: ChunkId): Promise<string> {
      const path = mkdtempSync(join(machines.dir, 'restored-'));
      await ctx.trees.restore(root, [{ name: 'volume/data', path }], never);
      return readFileSync(join(path, 'file'), 'utf8');
    },
  };
}

type Bed = Awaited<ReturnType<typeof setUp>>;

/** The cache lists the volume as empty, and the next backup believes it. */
async function backUpNothing({ editCache, scheduler }: Bed): Promise<void> {
  editCache((cache) => ({ ...cache, names: '' }));
  expect((await scheduler.backUpNow(SET)).files).toBe(0);
}

/** The file's content changes, and the cache sees no change of its times. */
async function damageFile({ volume, editCache, scheduler, first }: Bed): Promise<void> {
  writeFileSync(join(volume, 'file'), 'evil');
  const { mtimeNs, ctimeNs } = statSync(join(volume, 'file'), { bigint: true });
  const times = [mtimeNs, ctimeNs].flatMap((ns) => [Number(ns / 10n ** 9n), Number(ns % 10n ** 9n)]);
  editCache((cache) => {
    cache.stats.set(times, cache.stats.length - times.length);
    return cache;
  });
  await untilTimesAreOld();
  expect((await scheduler.backUpNow(SET)).root).toBe(first.root);
}

it('an empty backup of a full volume fails the check, raises alerts, and is followed by a whole one', async () => {
  const bed = await setUp();
  expect(await bed.check()).toMatchObject({ compared: 2, comparedBytes: 4, examples: [] });
  await backUpNothing(bed);
  expect(await bed.check()).toMatchObject({ missing: 1, examples: ['volume/data/file is missing from the backup'] });
  expect(bed.alerts()).toEqual(['backup.shrunk', 'backup.mismatch']);
  expect(await bed.fileIn((await bed.scheduler.backUpNow(SET)).root)).toBe('good');
  await bed.check();
  expect(bed.alerts()).toEqual([]);
});

it('the only good copy of a damaged live file outlasts retention, until it is released', async () => {
  const bed = await setUp();
  await damageFile(bed);
  expect((await bed.check()).different).toBe(1);
  await bed.rotate();
  expect(await Promise.all(bed.set().backups.map(({ root }) => bed.fileIn(root)))).toEqual(['good', 'evil', 'evil']);
  expect(thinnable(bed.set(), { keep: 1, tiers: { minutely: 1, hourly: 0, daily: 0, weekly: 0 } }, 0)).toEqual([
    bed.set().backups[1],
  ]);
  await bed.check();
  expect(bed.alerts()).toEqual(['backup.mismatch']);
  await bed.ctx.propose(releaseHolds.create({ by: nodeId('n1'), at: bed.ctx.clock.wall() }, { set: SET }));
  await bed.rotate();
  expect([bed.set().backups.length, bed.alerts()]).toEqual([2, []]);
});

it('the background check reaches damage in a later part, and a part that passes records nothing', async () => {
  const bed = await setUp();
  await damageFile(bed);
  // The damaged file comes after 8 GiB of holes.
  writeFileSync(join(bed.volume, 'a-hole'), '');
  truncateSync(join(bed.volume, 'a-hole'), 8 * 1024 ** 3);
  await bed.scheduler.backUpNow(SET);
  const { trees, budget } = bed.ctx;
  // Reading the holes would take minutes.
  const compareLive: typeof trees.compareLive = (request, signal) =>
    trees.compareLive({ ...request, skipsContent: request.part?.start === 0 }, signal);
  const timers: (() => void)[] = [];
  const clock = {
    ...bed.ctx.clock,
    mono: () => monoMs(0),
    at: (_: unknown, run: () => void) => {
      timers.push(run);
      return () => {};
    },
  };
  const checks = startLiveChecks(
    { ...bed.ctx, clock, trees: { compareLive } as typeof trees } as typeof bed.ctx,
    bed.scheduler,
  );
  onTestFinished(checks.stop);
  const round = async () => {
    timers.pop()?.();
    await vi.waitUntil(() => timers.length > 0, { timeout: 20_000 });
    return [budget.progress()[0]?.doneBytes, bed.set().compared?.different];
  };
  expect(await round()).toEqual([8 * 1024 ** 3, undefined]);
  expect(await round()).toEqual([8 * 1024 ** 3, 1]);
});

it('a stopped replica whose last backup an earlier release left empty is backed up again', async () => {
  const bed = await setUp();
  const { cluster, ctx } = bed;
  await backUpNothing(bed);
  // That release did not record what a backup left out.
  Reflect.deleteProperty(newestBackup(bed.set()) ?? {}, 'leftOut');
  cluster.records.release(cluster.slot);
  const stamp = await ctx.local.stamp(SET);
  if (stamp !== undefined) await ctx.local.write({ ...stamp, settled: true });
  await completeStoppedBackup({ ...ctx, peer: { ...ctx.peer, replicas: () => [] } }, SET, never);
  expect(await bed.fileIn(cluster.newest?.root as ChunkId)).toBe('good');
});

it('a webhook for all earlier alert types gets the new ones, and a selective one does not', () => {
  const hook = { name: 'chat', origin: '' };
  expect(eventsOf({ ...hook, events: [...FIRST_ALERT_TYPES] })).toContain('backup.shrunk');
  expect(eventsOf({ ...hook, events: ['machine.lost'] })).toEqual(['machine.lost']);
});

it('a slow backup records its span', async () => {
  const bed = await setUp();
  writeFileSync(join(bed.volume, 'file'), 'later');
  const write = bed.ctx.local.write.bind(bed.ctx.local);
  // A slow disk. The stamp is written while the snapshot is taken.
  vi.spyOn(bed.ctx.local, 'write').mockImplementationOnce(async (...args) => {
    await sleep(MIN_SPAN_MS + 50);
    await write(...args);
  });
  const { spanMs = 0 } = await bed.scheduler.backUpNow(SET);
  expect(spanMs).toBeGreaterThanOrEqual(MIN_SPAN_MS);
});

import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import type { LocalStamp } from '#core/backup/start.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { groupWriters } from '#features/data/backup/service/group-writers.ts';
import { reconcileOrphanedData } from '#features/data/backup/service/orphaned-data.ts';
import type { BackupRecord, ChunkId } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { all, never } from '#test/fixtures/trees.ts';

// A machine's stamps, its volumes or both are restored from a disk snapshot that is older than the newest backup.

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

let cluster: DataCluster;
let ctx: BackupContext;
const file = () => join(cluster.volume('source'), 'n');
const DISKS = {
  stamps: () => join(cluster.machines.dir, 'source', 'data'),
  volumes: () => dirname(cluster.volume('source')),
};

async function writeAndBackUp(text: string) {
  writeFileSync(file(), text);
  await cluster.scheduler(ctx).backUpNow(SET);
}
function rollBack(disks: readonly (keyof typeof DISKS)[]) {
  for (const disk of disks) {
    rmSync(DISKS[disk](), { recursive: true });
    execFileSync('cp', ['-a', `${DISKS[disk]()}.snapshot`, DISKS[disk]()]);
  }
}
const contentOf = async (backup: BackupRecord | undefined) =>
  Buffer.concat(await all(ctx.trees.read(backup?.root as ChunkId, 'volume/data/n', never))).toString();
const branches = () => Promise.all(cluster.records.latest.dataSets.get(SET)?.branches.map(contentOf) ?? []);
const idle = () => ({ ...ctx, peer: { ...ctx.peer, replicas: () => [] } });
const reassign = () => {
  cluster.records.release(cluster.slot);
  cluster.records.assign(cluster.slot, nodeId('source'));
};

beforeEach(async () => {
  cluster = new DataCluster(['source', 'second'], 1);
  // As with Docker, the volume is not in the data directory.
  cluster.volume = (name) => join(cluster.machines.dir, `engine-${name}`, '_data');
  cluster.records.assign(cluster.slot, nodeId('source'));
  mkdirSync(cluster.volume('source'), { recursive: true });
  cluster.machines.add('second');
  ctx = await cluster.ctx(cluster.machines.add('source'));
  await writeAndBackUp('first');
  await cluster.scheduler(ctx).backUpNow(SET);
  writeFileSync(file(), 'at the snapshot');
  for (const disk of Object.values(DISKS)) execFileSync('cp', ['-a', disk(), `${disk()}.snapshot`]);
  await writeAndBackUp('newest');
});
afterEach(() => cluster.machines.end());

describe.each([[['stamps', 'volumes']], [['volumes']]] as const)('with %j rolled back', (disks) => {
  it.each([
    ['the same generation', () => {}],
    ['a new generation', reassign],
  ])('a replica of %s starts from the newest backup, and the old data becomes a branch', async (_, before) => {
    rollBack(disks);
    before();
    await cluster.restore(ctx);
    expect(readFileSync(file(), 'utf8')).toBe('newest');
    await reconcileOrphanedData(ctx, never);
    expect(await contentOf(cluster.newest)).toBe('newest');
    expect(await branches()).toEqual(['at the snapshot']);
    await writeAndBackUp('later');
    expect(await contentOf(cluster.newest)).toBe('later');
    expect(await branches()).toEqual(['at the snapshot']);
  });

  it('the data of a stopped task does not become its newest backup', async () => {
    rollBack(disks);
    cluster.records.release(cluster.slot);
    await reconcileOrphanedData(idle(), never);
    expect(await contentOf(cluster.newest)).toBe('newest');
    expect(await branches()).toEqual(['at the snapshot']);
  });
});

it('keeps writes that are newer than the backup as a branch when only the stamps were rolled back', async () => {
  writeFileSync(file(), 'not backed up');
  rollBack(['stamps']);
  await cluster.restore(ctx);
  await reconcileOrphanedData(ctx, never);
  expect([readFileSync(file(), 'utf8'), ...(await branches())]).toEqual(['newest', 'not backed up']);
});

it("makes that branch while the members of the task's group run on", async () => {
  writeFileSync(file(), 'not backed up');
  rollBack(['stamps']);
  await cluster.restore(ctx);
  vi.spyOn(groupWriters(ctx), 'untilStopped').mockRejectedValue(new Error('a member still runs'));
  await reconcileOrphanedData(ctx, never);
  expect(await branches()).toEqual(['not backed up']);
});

it("starts from the newest backup when only the volume's own directory was put back", async () => {
  renameSync(cluster.volume('source'), join(cluster.machines.dir, 'replaced'));
  renameSync(join(`${DISKS.volumes()}.snapshot`, '_data'), cluster.volume('source'));
  await cluster.restore(ctx);
  await reconcileOrphanedData(ctx, never);
  expect([readFileSync(file(), 'utf8'), ...(await branches())]).toEqual(['newest', 'at the snapshot']);
});

it('restores the newest backup when the volume of a restarting replica is gone', async () => {
  rmSync(DISKS.volumes(), { recursive: true });
  mkdirSync(cluster.volume('source'), { recursive: true });
  await cluster.restore(ctx);
  expect(readFileSync(file(), 'utf8')).toBe('newest');
});

it('does not continue with data that the disk failed to store', async () => {
  const capture = ctx.trees.capture.bind(ctx.trees);
  vi.spyOn(ctx.trees, 'capture').mockImplementationOnce(async (...args) => ({
    ...(await capture(...args)),
    flushError: 'EIO',
  }));
  await writeAndBackUp('only in memory');
  writeFileSync(file(), 'newest');
  await cluster.restore(ctx);
  await reconcileOrphanedData(ctx, never);
  expect([readFileSync(file(), 'utf8'), await contentOf(cluster.newest)]).toEqual(['only in memory', 'only in memory']);
});

describe('a backup that is committed late, after further ones have failed', () => {
  async function failToRecord(...texts: string[]) {
    const propose = vi.fn().mockResolvedValue({ ok: false, message: 'timeout' });
    for (const text of texts) {
      writeFileSync(file(), text);
      await expect(cluster.scheduler({ ...ctx, propose }).backUpNow(SET)).rejects.toThrow('not recorded');
    }
    return () => cluster.records.append(propose.mock.calls[0]?.[0]);
  }
  const backups = () => Promise.all(cluster.records.latest.dataSets.get(SET)?.backups.map(contentOf) ?? []);

  it('is an ordinary backup', async () => {
    (await failToRecord('one', 'two', 'three'))();
    await writeAndBackUp('four');
    expect([(await backups()).slice(-2), await branches()]).toEqual([['one', 'four'], []]);
  });

  it('also if its record has not reached this machine', async () => {
    const commitFirst = await failToRecord('one', 'two');
    let lagging: ClusterState | undefined = {
      ...cluster.records.latest,
      dataSets: new Map(cluster.records.latest.dataSets),
    };
    commitFirst();
    const catchUp = async () => {
      lagging = undefined;
      return true;
    };
    ctx = { ...ctx, catchUp, peer: { ...ctx.peer, state: () => lagging ?? cluster.records.latest } };
    await writeAndBackUp('three');
    expect([(await backups()).slice(-2), await branches()]).toEqual([['one', 'three'], []]);
  });

  it('becomes a branch if the files have been restored from an older one meanwhile', async () => {
    const commitFirst = await failToRecord('one', 'two');
    rollBack(['volumes']);
    await cluster.restore(ctx);
    expect(readFileSync(file(), 'utf8')).toBe('newest');
    commitFirst();
    await writeAndBackUp('three');
    expect([await contentOf(cluster.newest), await branches()]).toEqual(['three', ['one']]);
  });
});

describe('a replica continues with its newer local data', () => {
  const continues = async (context = ctx) => {
    writeFileSync(file(), 'not backed up');
    await cluster.restore(context);
    expect(readFileSync(file(), 'utf8')).toBe('not backed up');
  };
  const stampFile = () => join(DISKS.stamps(), `${SET}.json`);

  it('while its records lag behind its stamp', async () => {
    const lagging = cluster.records.latest;
    await writeAndBackUp('one');
    await writeAndBackUp('two');
    await continues({ ...ctx, peer: { ...ctx.peer, state: () => lagging } });
  });

  it('after a proposal that timed out was recorded late', async () => {
    const propose = vi.fn().mockResolvedValue({ ok: false, message: 'timeout' });
    for (const text of ['one', 'two']) {
      writeFileSync(file(), text);
      await expect(cluster.scheduler({ ...ctx, propose }).backUpNow(SET)).rejects.toThrow('not recorded');
    }
    cluster.records.append(propose.mock.calls[0]?.[0]);
    expect(await contentOf(cluster.newest)).toBe('one');
    await continues();
  });

  it('after a crash between the marker and the stamp', async () => {
    const before = readFileSync(stampFile());
    await ctx.local.write({ ...((await ctx.local.stamp(SET)) as LocalStamp), root: null });
    writeFileSync(stampFile(), before);
    await continues();
  });

  it("after the engine's directory was copied to another disk", async () => {
    renameSync(DISKS.volumes(), `${DISKS.volumes()}.old`);
    execFileSync('cp', ['-a', `${DISKS.volumes()}.old`, DISKS.volumes()]);
    await continues();
  });

  it('with a stamp of version 1', async () => {
    const { version, markers, markerPlaces: _, sequence, ...first } = JSON.parse(readFileSync(stampFile(), 'utf8'));
    expect([version, Object.keys(markers).length, sequence]).toEqual([2, 1, 2]);
    writeFileSync(stampFile(), JSON.stringify(first));
    rmSync(join(DISKS.volumes(), '._data.taskorg-marker'));
    await continues();
  });

  it('when its marker cannot be written', async () => {
    rmSync(join(DISKS.volumes(), '._data.taskorg-marker'));
    mkdirSync(join(DISKS.volumes(), '._data.taskorg-marker'));
    await ctx.local.write((await ctx.local.stamps())[0] as LocalStamp);
    await writeAndBackUp('one');
    await continues();
  });
});

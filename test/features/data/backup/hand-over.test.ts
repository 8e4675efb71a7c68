import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest';
import { partDirectory } from '#adapters/data-dir/data-root.ts';
import { openLocalData } from '#adapters/data-dir/local-data.ts';
import { noteProgress } from '#adapters/worker/stall-timeout.ts';
import { replicatedVolumes, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import { handOverOwed } from '#features/data/backup/service/hand-over.ts';
import { reconcileOrphanedData } from '#features/data/backup/service/orphaned-data.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { createVolumeData } from '#features/data/backup/service/volume-data.ts';
import { monoMs, nodeId } from '#model/ids.ts';
import type { Runtime } from '#ports/runtime.ts';
import { factsOf } from '#test/simulate/chunks/world.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

// A replica on `source` has a backup, and has written once more since.

const SOURCE = nodeId('source');
const TARGET = nodeId('target');
let cluster: DataCluster;
let running: BackupContext;
/** The same machine when no replica is there. */
let idle: BackupContext;
let target: BackupContext;
let replicaId: string;
const write = (text: string): void => writeFileSync(join(cluster.volume('source'), 'n'), text);
const branches = (): string[] | undefined => cluster.records.latest.dataSets.get(SET)?.branches.map(({ root }) => root);

function failOver(): void {
  cluster.records.close(cluster.slot);
  cluster.records.assign(cluster.slot, TARGET);
}

beforeEach(async () => {
  cluster = new DataCluster(['source', 'target'], 1);
  cluster.records.assign(cluster.slot, SOURCE);
  target = await cluster.ctx(cluster.machines.add('target'));
  running = await cluster.ctx(cluster.machines.add('source'));
  idle = { ...running, peer: { ...running.peer, replicas: () => [] } };
  const { id: taskId, specVersion } = cluster.records.task;
  replicaId = formatReplicaId({ ...cluster.slot, taskId, specVersion });
  mkdirSync(cluster.volume('source'), { recursive: true });
  write('first');
  await cluster.scheduler(running).backUpNow(SET);
  write('last');
});
afterEach(() => cluster.machines.end());

function move(): void {
  cluster.records.commit({ type: 'slot.move', taskId: cluster.records.task.id, slot: 0, to: null });
  cluster.records.close(cluster.slot);
}

async function stop(ctx: BackupContext, inOrder: boolean): Promise<void> {
  const scheduler = cluster.scheduler(ctx);
  await scheduler.beforeStop(replicaId);
  await scheduler.afterStop(replicaId, inOrder);
}

const stopWithoutMaster = (): Promise<void> =>
  stop({ ...running, propose: () => Promise.reject(new Error('no master')) }, true);
const isReleased = (): boolean => 'released' in cluster.slot.state;

async function foundByNextReplica(): Promise<string> {
  cluster.records.assign(cluster.slot, nodeId('target'));
  await cluster.restore(target);
  return readFileSync(join(cluster.volume('target'), 'n'), 'utf8');
}

it.each([true, false])(
  'a moved slot is released with its last backup in one entry (ended in order: %s)',
  async (inOrder) => {
    move();
    const entries = cluster.records.last;
    await stop(running, inOrder);
    expect([isReleased(), cluster.records.last]).toEqual([true, entries + 1]);
    expect(await foundByNextReplica()).toBe('last');
  },
);

it.each([true, false])('a final backup of ten minutes is handed over if it makes progress: %s', async (advances) => {
  move();
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  onTestFinished(() => void vi.useRealTimers());
  const saving: boolean[] = [];
  const keepCopies: typeof running.blobs.keepCopies = (...args) => {
    for (let minute = 0; minute < 10; minute++) {
      if (advances) noteProgress();
      vi.advanceTimersByTime(60_000);
    }
    saving.push(scheduler.isSaving(SET));
    return running.blobs.keepCopies(...args);
  };
  const scheduler = cluster.scheduler({ ...running, blobs: { ...running.blobs, keepCopies } });
  await scheduler.beforeStop(replicaId);
  await scheduler.afterStop(replicaId, true);
  expect([isReleased(), ...saving, scheduler.isSaving(SET)]).toEqual([advances, advances, false]);
});

it('one whose replica has written nothing new is released without a backup', async () => {
  const { root } = await cluster.scheduler(running).backUpNow(SET);
  move();
  await stop(running, true);
  expect([isReleased(), cluster.newest?.root]).toEqual([true, root]);
});

it('a hand-over that failed is tried again, but not while a replica may run there', async () => {
  move();
  await stopWithoutMaster();
  await handOverOwed(running, never);
  const facts = () => new Map([[SOURCE, { ...factsOf(SOURCE, 100), runtimes: [] }]]);
  await handOverOwed({ ...idle, peer: { ...idle.peer, facts } }, never);
  expect(isReleased()).toBe(false);
  await handOverOwed(idle, never);
  expect(isReleased()).toBe(true);
  expect(await foundByNextReplica()).toBe('last');
});

it('without a runtime, an exclusive slot is handed over once its lease has run out', async () => {
  move();
  const facts = () => new Map([[SOURCE, { ...factsOf(SOURCE, 100), runtimes: [] }]]);
  const after = (ms: number, ctx: BackupContext): Promise<void> => {
    const clock = { ...ctx.clock, mono: () => monoMs(ctx.clock.mono() + ms) };
    return handOverOwed({ ...ctx, clock, peer: { ...ctx.peer, facts } }, never);
  };
  await after(0, idle);
  await after(60_000, running);
  expect(isReleased()).toBe(false);
  await after(60_000, idle);
  expect(isReleased()).toBe(true);
  expect(await foundByNextReplica()).toBe('last');
});

it('a slot that came back, and is moved again before its replica began, takes along what the one before wrote', async () => {
  move();
  await stopWithoutMaster();
  cluster.records.assign(cluster.slot, SOURCE);
  move();
  await handOverOwed(idle, never);
  expect(await foundByNextReplica()).toBe('last');
});

it('the last backup of a stopped task that no master recorded is tried again', async () => {
  cluster.records.close(cluster.slot);
  await stopWithoutMaster();
  await reconcileOrphanedData(idle, never);
  expect(await foundByNextReplica()).toBe('last');
});

it('a last backup does not overtake the one that is being recorded', async () => {
  const asked = Promise.withResolvers<void>();
  const answer = Promise.withResolvers<void>();
  const propose: BackupContext['propose'] = async (command) => {
    asked.resolve();
    await answer.promise;
    return await running.propose(command);
  };
  const scheduler = cluster.scheduler({ ...running, propose });
  const before = scheduler.backUpNow(SET);
  await asked.promise;
  const calledOff = scheduler.beforeStop(replicaId);
  setImmediate(answer.resolve);
  await calledOff;
  expect(await before).toMatchObject({ root: cluster.newest?.root });
});

it.each([
  ['no branch if its last backup has all of its writes, although that has expired', true, 0],
  ['a branch if it has later writes', false, 1],
])('the data of a machine that returns after a failover becomes %s', async (_name, isBackedUp, count) => {
  if (isBackedUp) await cluster.scheduler(running).backUpNow(SET);
  const last = cluster.newest?.root;
  failOver();
  mkdirSync(cluster.volume('target'), { recursive: true });
  await cluster.restore(target);
  const successor = cluster.scheduler(target);
  for (const text of ['one', 'two', 'three']) {
    writeFileSync(join(cluster.volume('target'), 'n'), text);
    await successor.backUpNow(SET);
  }
  expect(cluster.records.latest.dataSets.get(SET)?.backups.map(({ root }) => root)).not.toContain(last);
  for (const _ of ['saves', 'deletes']) await reconcileOrphanedData(idle, never);
  expect(branches()).toHaveLength(count);
  expect(await idle.local.stamps()).toEqual([]);
});

describe('a slot with a replicated volume', () => {
  const VOLUME_ID = 'a'.repeat(32);

  /** Moves the data into a volume, and writes once more. `steps` receives those of its hand-over. */
  async function onVolume(volume: Partial<VolumeRecord> = {}, canBackUp = true) {
    const root = join(cluster.machines.dir, 'mounted');
    const path = partDirectory(root, SET, 'volume/data');
    mkdirSync(path, { recursive: true });
    writeFileSync(join(path, 'n'), 'in the volume');
    const stamps = await openLocalData(root, running.log);
    for (const stamp of await running.local.stamps()) await stamps.write(stamp);
    const record = { inSync: [SOURCE, TARGET], active: { chosen: '' }, ...volume } as VolumeRecord;
    replicatedVolumes.put({ state: cluster.records.latest, puts: new Map() } as never, SET, record);
    const steps: string[] = [];
    const volumes = {
      rootOf: () => root,
      isRecovering: () => false,
      sizeBytesOf: () => undefined,
      writtenSince: vi.fn(async () => ({ id: VOLUME_ID, period: 7, written: [{ offset: 0, length: 4096 }] })),
      close: async () => void steps.push('unmount'),
    };
    const propose: BackupContext['propose'] = (command) => {
      if (command.type === 'backup.commit' && !canBackUp) return Promise.reject(new Error('no holder'));
      steps.push(command.type);
      return running.propose(command);
    };
    return { ctx: { ...running, volumes, propose }, steps, root, path };
  }

  async function stopOnVolume(...options: Parameters<typeof onVolume>): Promise<string[]> {
    const { ctx, steps } = await onVolume(...options);
    await stop(ctx, true);
    return steps;
  }

  describe('and its next backup', () => {
    /** Backs the volume up, and starts its replica again after `meanwhile`. Returns what the next capture is asked for. */
    async function nextCapture(meanwhile: (given: Awaited<ReturnType<typeof onVolume>>) => unknown = () => {}) {
      const given = await onVolume();
      const capture = vi.spyOn(given.ctx.blobs, 'captureInSteps');
      const scheduler = cluster.scheduler(given.ctx);
      const begunAt = Date.now();
      const { root } = await scheduler.backUpNow(SET);
      await meanwhile(given);
      const data = createVolumeData(given.ctx, scheduler, { beforeRestore: () => async () => {} } as never);
      const { id: taskId, specVersion, spec } = cluster.records.task;
      const replica = { ...cluster.slot, taskId, specVersion, spec, exclusive: true };
      const runtime = given.ctx.runtime('process') as Runtime;
      await data.resume({ replica, runtime, root: given.root, signal: never, onProgress: () => {} });
      vi.useRealTimers();
      await scheduler.backUpNow(SET);
      return { ...given, root, begunAt, request: capture.mock.lastCall?.[0] };
    }

    it('starts from what was written since the last one', async () => {
      const { ctx, root, request } = await nextCapture();
      expect(ctx.volumes.writtenSince.mock.calls).toEqual([
        [SET, undefined],
        [SET, 7],
      ]);
      expect(request).toMatchObject({ previous: root, baseline: { root, written: [{ offset: 0, length: 4096 }] } });
    });

    it('starts from the last recorded backup if a later snapshot was not recorded', async () => {
      const { root, request } = await nextCapture(({ ctx, path }) => {
        writeFileSync(join(path, 'n'), 'later');
        return cluster.scheduler(ctx).backUpAhead(SET);
      });
      expect(request).toMatchObject({ previous: root, baseline: { root } });
    });

    /** Backs up a change. Returns that backup, and functions that put back the stamp as it was before it and during its commit. */
    async function backUpChange({ ctx, root, path }: Awaited<ReturnType<typeof onVolume>>) {
      const stamps = await openLocalData(root, ctx.log);
      const before = await stamps.stamps();
      let during = before;
      const propose: BackupContext['propose'] = async (command) => {
        during = await stamps.stamps();
        return await ctx.propose(command);
      };
      writeFileSync(join(path, 'n'), 'backed up');
      const backup = await cluster.scheduler({ ...ctx, propose }).backUpNow(SET);
      writeFileSync(join(path, 'n'), 'written after the restart');
      const putBack = (saved: typeof before) => Promise.all(saved.map((stamp) => stamps.write(stamp)));
      return { backup, rollBack: () => putBack(before), cutPower: () => putBack(during) };
    }

    it('makes no branch of a backup that was recorded just before a power cut', async () => {
      await nextCapture(async (given) => (await backUpChange(given)).cutPower());
      expect(branches()).toEqual([]);
    });

    it('makes a branch of a backup whose writes the volume has lost', async () => {
      const lost: string[] = [];
      await nextCapture(async (given) => {
        const { backup, rollBack } = await backUpChange(given);
        lost.push(backup.root);
        await rollBack();
      });
      expect(branches()).toEqual(lost);
    });

    it('has no baseline in a volume of another id', async () => {
      const { request } = await nextCapture(({ ctx }) =>
        ctx.volumes.writtenSince.mockResolvedValue({ id: 'b', period: 1, written: [] }),
      );
      expect(request?.baseline).toBeUndefined();
    });

    it('trusts no time that a clock which was behind at the start could have given', async () => {
      const { begunAt, request } = await nextCapture(() => vi.setSystemTime(Date.now() - 3_600_000));
      expect(request?.baseline?.sinceMs).toBeLessThan(begunAt - 3_500_000);
    });

    it('fails instead of reading everything if the volume server does not answer', async () => {
      const failing = nextCapture(({ ctx }) => ctx.volumes.writtenSince.mockRejectedValue(new Error('not connected')));
      await expect(failing).rejects.toThrow('not connected');
    });
  });

  it.each([
    ['no branch if the volume has its writes', VOLUME_ID, 0],
    ['a branch if the slot has another volume by then', 'b'.repeat(32), 1],
  ])('has a backup that is committed after a failover become %s', async (_name, id, count) => {
    const { ctx } = await onVolume({ id });
    const propose: BackupContext['propose'] = (command) => {
      failOver();
      return ctx.propose(command);
    };
    const state = () => ({ ...cluster.records.latest, cluster: { ...cluster.records.latest.cluster, version: 15 } });
    const peer = { ...ctx.peer, state } as BackupContext['peer'];
    await Promise.allSettled([cluster.scheduler({ ...ctx, peer, propose }).backUpNow(SET)]);
    expect(cluster.slot.state).toMatchObject({ node: TARGET });
    expect(branches()).toHaveLength(count);
  });

  it('is handed over without a backup', async () => {
    move();
    expect(await stopOnVolume()).toEqual(['unmount', 'slot.release']);
  });

  it.each<[string, Partial<VolumeRecord>, boolean]>([
    ['is not in sync', { inSync: [SOURCE] }, false],
    ['is damaged', { damage: { nodes: [TARGET], reason: 'a bad block' } }, false],
    ['is on a machine that has begun to shut down', {}, true],
  ])('is backed up first if the other copy %s', async (_name, volume, shutsDown) => {
    move();
    if (shutsDown) cluster.records.commit({ type: 'peer.update', nodeId: TARGET, patch: { maintenance: 'shutdown' } });
    expect(await stopOnVolume(volume)).toEqual(['backup.commit', 'unmount', 'slot.release']);
    expect(await foundByNextReplica()).toBe('in the volume');
  });

  it('is released although that backup fails', async () => {
    move();
    expect(await stopOnVolume({ inSync: [SOURCE] }, false)).toEqual(['unmount', 'slot.release']);
  });

  it('gets its final backup when it is stopped', async () => {
    cluster.records.commit({
      type: 'task.desire',
      taskId: cluster.records.task.id,
      desired: 'stopped',
      restart: false,
    });
    expect(await stopOnVolume()).toEqual(['backup.commit']);
  });
});

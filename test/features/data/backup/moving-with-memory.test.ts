import { mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, it } from 'vitest';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import { createBackupScheduler } from '#features/data/backup/service/backup-scheduler.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { createSetLocks } from '#features/data/backup/service/set-locks.ts';
import { createRuntimeDriver } from '#driver/runtime-driver.ts';
import { type DataPart, dataSetOf } from '#model/backups.ts';
import { monoMs, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { SlotState } from '#model/records.ts';
import type { SupervisorLink } from '#ports/boot.ts';
import type { CaptureRequest } from '#ports/data-trees.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { Runtime, StopOptions } from '#ports/runtime.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { UnconfirmedBackups } from '#features/data/backup/service/unconfirmed-backups.ts';

// A runtime that only notes how it is told to stop a replica, and a machine whose records say why.

const dir = mkdtempSync(join(tmpdir(), 'tomove-'));
afterAll(() => rmSync(dir, { recursive: true, force: true }));
const self = nodeId('here');
const generation = { epoch: 1, g: 1 };
const assigned: SlotState = { kind: 'assigned', node: self, at: wallMs(1) };
const closed = { kind: 'closed', node: self, at: wallMs(1), reason: 'an operator moves it' } as const;
const set = dataSetOf('web', 0);

function machine(parts: readonly DataPart[]) {
  const backup = { everyMs: 60_000, copies: 1, keep: 1, before: [], after: [] };
  const spec = taskSpec({ runtime: 'docker', image: 'i', backup });
  const slot = { slot: 0, generation, state: assigned };
  const replica = { taskId: taskId('t'), slot: 0, generation, specVersion: 1, spec, exclusive: false };
  let now = 1000;
  let state = 'running';
  const stops: StopOptions[] = [];
  const captured: CaptureRequest[] = [];
  const runtime = {
    kind: 'docker',
    events: (_: unknown, signal: AbortSignal) =>
      new Promise<void>((resolve) => signal.addEventListener('abort', () => resolve())),
    list: async () => [],
    stop: async (_: string, options: StopOptions) => void stops.push(options),
  } as unknown as Runtime;
  const task = { id: replica.taskId, spec, specVersion: 1, slots: [slot] };
  const stamp = {
    set,
    taskId: replica.taskId,
    parts,
    generation,
    epochId: '',
    root: null,
    parent: null,
    settled: false,
  };
  const scheduler = createBackupScheduler({
    peer: {
      self,
      facts: () => new Map(),
      replicas: () => [{ taskId: replica.taskId, slot: 0, generation, state }],
      state: () => ({
        tasks: new Map([[replica.taskId, task]]),
        dataSets: new Map(),
        tables: new Map(),
        peers: new Map(),
      }),
    },
    runtime: () => runtime,
    blobs: {
      captureInSteps: async (request: CaptureRequest) => {
        captured.push(request);
        throw new Error('no snapshot in this test');
      },
    },
    local: { stamp: async () => stamp },
    locks: createSetLocks(),
    unconfirmed: new UnconfirmedBackups(),
    catchUp: async () => true,
    clock: { mono: () => monoMs(now), wall: () => wallMs(now), at: () => () => {} },
    log: SILENT_LOG,
  } as unknown as BackupContext);
  scheduler.replicasChanged();
  const answered = Promise.withResolvers<void>();
  const driver = createRuntimeDriver({
    runtimes: [runtime],
    boot: { registered: () => new Map(), forget: () => {} } as unknown as SupervisorLink,
    post: (event) => event.type === 'stopped' && answered.resolve(),
    checkHealth: async () => ({ ok: true, output: '' }),
    log: SILENT_LOG,
    data: () => scheduler,
  });
  return {
    scheduler,
    captured,
    /** How the runtime was told to stop it. */
    async stop(as: SlotState, afterMs = 0): Promise<StopOptions | undefined> {
      now += afterMs;
      slot.state = as;
      state = 'stopping';
      const how = { graceful: true, stopSignal: 'SIGTERM', graceMs: 100, reason: '', keep: false } as const;
      driver.run({ type: 'stop', replicaId: formatReplicaId(replica), runtime: 'docker', ...how });
      await answered.promise;
      await driver.stop();
      await scheduler.stop();
      return stops[0];
    },
  };
}
const withLayer = ['layer', 'image', 'memory'].map((name) => ({ name, path: join(dir, name) }));

describe('a replica whose memory is to come along', () => {
  it.each<[string, boolean, SlotState, number]>([
    ['is stopped with it when an operator moves it', true, { ...closed, move: { to: null } }, 0],
    ['is stopped as ever when it is restarted or stopped instead', false, assigned, 0],
    ['is stopped as ever when it is moved for another reason', false, closed, 0],
    ['is stopped as ever when the move comes much later', false, { ...closed, move: { to: null } }, 301_000],
  ])('%s', async (_name, memory, as, afterMs) => {
    const m = machine(withLayer);
    await m.scheduler.keepMemory(set);
    expect(await m.stop(as, afterMs)).toMatchObject({ memory, graceMs: 100 });
  });

  it('needs the files that it has open: else it is refused, and nothing is stopped', async () => {
    const m = machine([{ name: 'volume/data', path: dir }]);
    await expect(m.scheduler.keepMemory(set)).rejects.toMatchObject({
      code: 'refused',
      hint: expect.stringContaining('--what layer'),
    });
    expect(await m.stop({ ...closed, move: { to: null } })).toMatchObject({ memory: false });
  });
});

it('a layer is read where it is: a link in its place leads to the container that has it', async () => {
  symlinkSync(tmpdir(), join(dir, 'layer'));
  const m = machine(withLayer);
  await expect(m.scheduler.backUpNow(set)).rejects.toThrow('no snapshot');
  expect(m.captured[0]?.parts.map((part) => part.path)).toEqual([tmpdir(), join(dir, 'image'), join(dir, 'memory')]);
  await m.scheduler.stop();
});

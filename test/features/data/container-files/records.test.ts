import { expect, it } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { createCatalog } from '#core/state/catalog.ts';
import {
  containerFiles,
  containerFilesCore,
  filesFor,
  isMovingAway,
  plannedPredecessors,
  saveFiles,
  settleFiles,
} from '#features/data/container-files/core.ts';
import { dataSetOf } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { DEFAULT_BACKUP } from '#model/task-document-backup.ts';
import { admit, assign, close, type Draft, desire, init, START, submit } from '#test/core/state/fixtures.ts';

const N1 = nodeId('n1');
const META = { by: N1, at: wallMs(START) };
const SET = dataSetOf('web', 0);
const SAVED = { container: 'c1', node: N1, origin: { taskId: taskId('web'), specVersion: 1 }, isData: true };

/** The task `web` runs on n1. */
function deployed() {
  const state = createState(createCatalog([containerFilesCore]));
  const run = (...drafts: Draft[]): boolean =>
    drafts.every((draft) => apply(state, logIndex(state.applied + 1), { ...META, ...draft } as Command).result.ok);
  run(init, admit('n1'), admit('n2'), { type: 'setting.set', key: VERSION_SETTING, value: '15' });
  expect(run(submit('web', { runtime: 'docker', image: 'web:1' }), assign('web', 0, 1, 'n1'))).toBe(true);
  const task = () => state.tasks.get(taskId('web')) as TaskRecord;
  const isMoving = () => isMovingAway({ self: N1, state, facts: new Map() }, task(), task().slots[0] as SlotRecord);
  return { state, run, task, isMoving };
}

const because = (draft: Draft, kind: string): Draft => ({ ...draft, cause: { kind } }) as Draft;

it('offers saved files through a restart, but not once the task is recreated', () => {
  const { state, run } = deployed();
  run(saveFiles.create(META, { set: SET, saved: SAVED }));
  run({ ...desire('web', 'running', true), keepFiles: true } as Draft);
  expect(filesFor(state, SET)).toEqual(SAVED);
  run(desire('web', 'running', true));
  expect(filesFor(state, SET)).toBeUndefined();
  expect(run(saveFiles.create(META, { set: SET, saved: SAVED }))).toBe(false);
});

it.each([
  [{ onPartition: 'stop', backup: DEFAULT_BACKUP }, SAVED],
  [{ constraints: ['node.name==n2'] }, SAVED],
  [{ onPartition: 'stop', env: { A: 'b' } }, undefined],
  [{ image: 'web:2' }, undefined],
  [{ priority: 3, restart: { policy: 'no', maxAttempts: 0, backoffMs: 100, backoffCapMs: 30_000 } }, SAVED],
] as const)('offers them through an update only if the container is the same: %j', (fields, offered) => {
  const { state, run, task } = deployed();
  run(saveFiles.create(META, { set: SET, saved: SAVED }));
  expect(run({ type: 'task.update', taskId: task().id, spec: { ...task().spec, ...fields } } as Draft)).toBe(true);
  expect(task().specVersion).toBe(2);
  expect(filesFor(state, SET)).toEqual(offered);
});

it.each([true, false])('lists a container as delivered only if its files were: %s', (isDelivered) => {
  const { state, run } = deployed();
  run(saveFiles.create(META, { set: SET, saved: SAVED }));
  run(settleFiles.create(META, { set: SET, container: 'another', isDelivered }));
  expect(filesFor(state, SET)).toEqual(SAVED);
  run(settleFiles.create(META, { set: SET, container: 'c1', isDelivered }));
  expect(containerFiles.get(state, SET)).toEqual({ delivered: isDelivered ? ['c1'] : [] });
});

it.each([
  ['drain', true],
  ['operator', true],
  ['lost', false],
  ['cannot-run', false],
])('saves and waits for files after the cause %s: %s', (kind, isPlanned) => {
  const { run, task, isMoving } = deployed();
  expect(isMoving()).toBe(false);
  run(because(close('web', 0, 1), kind));
  expect(isMoving()).toBe(isPlanned);
  run(because(assign('web', 0, 2, 'n2'), kind));
  expect(isMoving()).toBe(isPlanned);
  expect(plannedPredecessors(task(), 0)).toEqual(isPlanned ? [N1] : []);
});

it('saves the files of a replica whose slot has moved twice while it stopped', () => {
  const { run, isMoving } = deployed();
  run(admit('n3'), because(close('web', 0, 1), 'drain'), because(assign('web', 0, 2, 'n2'), 'drain'));
  for (const step of [close('web', 0, 2), assign('web', 0, 3, 'n3')]) {
    expect(run(because(step, 'drain'))).toBe(true);
    expect(isMoving()).toBe(true);
  }
});

it('saves the files of a replica that stops because its machine shuts down', () => {
  const { run, isMoving } = deployed();
  run({ type: 'peer.update', nodeId: N1, patch: { maintenance: 'shutdown' } });
  expect(isMoving()).toBe(true);
});

it('offers them through an update that only keeps a loopback port open on other machines', () => {
  const { state, run, task } = deployed();
  const port = { container: 80, host: 8080, protocol: 'tcp', hostIp: '127.0.0.1' };
  const publish = (one: object) =>
    expect(run({ type: 'task.update', taskId: task().id, spec: { ...task().spec, ports: [one] } } as Draft)).toBe(true);
  publish(port);
  run(saveFiles.create(META, { set: SET, saved: { ...SAVED, origin: { ...SAVED.origin, specVersion: 2 } } }));
  publish({ ...port, everyMachine: true, limited: true });
  expect([task().specVersion, filesFor(state, SET)?.container]).toEqual([3, SAVED.container]);
});

it('offers them through an update that only delivers edited project files', () => {
  const { state, run, task } = deployed();
  const deliver = (seed: string) => {
    const volumes = [{ name: 'config', path: '/config', readOnly: true, seed }];
    expect(run({ type: 'task.update', taskId: task().id, spec: { ...task().spec, volumes } } as Draft)).toBe(true);
  };
  deliver('first');
  run(saveFiles.create(META, { set: SET, saved: { ...SAVED, origin: { ...SAVED.origin, specVersion: 2 } } }));
  deliver('second');
  expect([task().specVersion, filesFor(state, SET)?.container]).toEqual([3, SAVED.container]);
});

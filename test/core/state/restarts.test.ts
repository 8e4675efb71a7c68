import { expect, it } from 'vitest';
import { hasLeftMachine, keepsContainer, orderedGraceMs } from '#core/state/restarts.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, close, type Draft, desire, init, START, submit } from './fixtures.ts';

const SEEDS = ['0', '1'].map((digit) => `files-${'a'.repeat(12)}-${'b'.repeat(8)}-${digit.repeat(32)}`) as [
  string,
  string,
];

/** The task `web` runs on n1, in generation 1 and version 1. */
function deployed(fields: Partial<TaskSpec> = { stack: 'shop', service: 'web' }) {
  const state = createState();
  const run = (...drafts: Draft[]): void => {
    for (const draft of drafts) {
      const command = encodeCommand({ by: nodeId('n1'), at: wallMs(START), ...draft } as Command);
      expect(applyEntry(state, logIndex(state.applied + 1), command).result).toEqual({ ok: true });
    }
  };
  run(init, admit('n1'), admit('n2'), { type: 'setting.set', key: VERSION_SETTING, value: '9' });
  run(submit('web', { runtime: 'docker', image: 'web:1', ...fields }), assign('web', 0, 1, 'n1'));
  const keeps = (specVersion = 1, g = 1): boolean =>
    keepsContainer(state, nodeId('n1'), { taskId: taskId('web'), slot: 0, generation: { epoch: 1, g }, specVersion });
  const hasLeft = (g: number): boolean =>
    hasLeftMachine(state, nodeId('n1'), {
      taskId: taskId('web'),
      slot: 0,
      generation: { epoch: 1, g },
      specVersion: 1,
    });
  return { run, keeps, hasLeft, task: () => state.tasks.get(taskId('web')) as TaskRecord };
}

const order = (desired: 'running' | 'stopped', fields: object): Draft =>
  ({ ...desire('web', desired, desired === 'running'), ...fields }) as Draft;
const restart = order('running', { keepFiles: true });

it("keeps a service's container through stops and restarts, until it is recreated, changed or removed", () => {
  const { run, keeps, task } = deployed();
  run(desire('web', 'stopped'));
  expect(keeps()).toBe(true);
  run(desire('web', 'running'), assign('web', 0, 2, 'n1'), restart, restart);
  expect([keeps(1), keeps(2, 2), keeps(3, 2)]).toEqual([true, true, true]);
  run(desire('web', 'running', true), restart);
  expect([keeps(3, 2), keeps(4, 2)]).toEqual([false, true]);
  run({ type: 'task.update', taskId: taskId('web'), spec: { ...task().spec, env: { A: 'b' } } });
  expect([keeps(5, 2), keeps(6, 2)]).toEqual([false, true]);
  run({ type: 'task.remove', taskId: taskId('web') });
  expect(keeps(6, 2)).toBe(false);
});

it('keeps a container whose slot another machine has had, and knows that it is outdated when the slot returns', () => {
  const { run, keeps, hasLeft, task } = deployed();
  run(close('web', 0, 1), assign('web', 0, 2, 'n2'));
  expect([keeps(), hasLeft(1)]).toEqual([true, true]);
  run(close('web', 0, 2), assign('web', 0, 3, 'n1'));
  expect([hasLeft(1), hasLeft(3)]).toEqual([true, false]);
  run({ type: 'task.update', taskId: taskId('web'), spec: { ...task().spec, env: { A: 'b' } } });
  expect([keeps(1, 1), keeps(1, 3)]).toEqual([true, false]);
});

it('keeps the container of a task outside Compose, unless it is removed when it ends', () => {
  expect(deployed({}).keeps()).toBe(true);
  expect(deployed({ autoRemove: true }).keeps()).toBe(false);
});

it("applies an order's grace only to the replicas that the order stops", () => {
  const { run, task } = deployed();
  run(order('running', { graceMs: 1000 }));
  expect([orderedGraceMs(task(), 1), orderedGraceMs(task(), 2)]).toEqual([1000, undefined]);
  run(desire('web', 'stopped'));
  expect(orderedGraceMs(task(), 2)).toBeUndefined();
  run(order('stopped', { graceMs: 0 }));
  expect(orderedGraceMs(task(), 2)).toBe(0);
  run(desire('web', 'running'));
  expect(orderedGraceMs(task(), 2)).toBeUndefined();
});

it('replaces only the seeds that the task has', () => {
  const conf = { name: 'conf', path: '/conf', readOnly: true, seed: SEEDS[0] };
  const data = { name: 'data', path: '/data', readOnly: false };
  const { run, task } = deployed({ stack: 'shop', service: 'web', volumes: [conf, data] });
  run(order('running', { seeds: ['conf', 'data'].map((volume) => ({ volume, seed: SEEDS[1] })) }));
  expect(task().spec.volumes).toEqual([{ ...conf, seed: SEEDS[1] }, data]);
});

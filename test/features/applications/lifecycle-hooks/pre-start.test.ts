import { expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { preStartStatus } from '#core/state/pre-start.ts';
import { createState, restoreState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { unmetDependency } from '#features/applications/compose/core/dependencies.ts';
import { lifecycleHooksCore, recordPreStart } from '#features/applications/lifecycle-hooks/core.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import * as drafts from '#test/core/state/fixtures.ts';

const { admit, assign, close, desire, end } = drafts;
const WEB = { runtime: 'docker', image: 'web:1', preStart: [{ command: ['migrate'] }] } satisfies Partial<TaskSpec>;

/** The task `web`, with its slots on n1. */
function deployed(fields: Partial<TaskSpec> = {}) {
  const state = createState(createCatalog([lifecycleHooksCore]));
  const meta = () => ({ by: nodeId('n1'), at: wallMs(drafts.START + state.applied) });
  const stored = new Map();
  const commit = (command: Command): boolean => {
    const { result, puts } = apply(state, logIndex(state.applied + 1), command);
    for (const put of puts) stored.set(put.key, put);
    return result.ok;
  };
  const afterRestart = () =>
    restoreState(
      [...stored.values()].filter(({ value }) => value !== null),
      state.applied,
      state.catalog,
    );
  const run = (...all: drafts.Draft[]): void => {
    for (const draft of all) expect(commit({ ...meta(), ...draft } as Command), draft.type).toBe(true);
  };
  const task = () => state.tasks.get(taskId('web')) as TaskRecord;
  run(drafts.init, admit('n1'), admit('n2'), { type: 'setting.set', key: VERSION_SETTING, value: '15' });
  run(drafts.submit('web', { ...WEB, ...fields }));
  // A task with backups begins at a higher one.
  const first = (task().slots[0]?.generation.g ?? 0) + 1;
  for (const { slot } of task().slots) run(assign('web', slot, first, 'n1'));
  const record = (slot: number, hasSucceeded: boolean, g = first): boolean => {
    const body = {
      taskId: task().id,
      slot,
      generation: { epoch: 1, g },
      specVersion: task().specVersion,
      hasSucceeded,
    };
    return commit(recordPreStart.create(meta(), body));
  };
  return { state, afterRestart, first, run, record, status: (slot = 0) => preStartStatus(state, task(), slot).kind };
}

it('lets one replica run the steps for all', () => {
  const { record, status } = deployed({ replicas: 2 });
  expect(record(1, false)).toBe(true);
  expect([record(0, false), record(0, true), status(0)]).toEqual([false, false, 'running']);
  expect([record(1, true), status(0), record(0, false)]).toEqual([true, 'succeeded', false]);
});

it('does not run them again after a restart of the peer', () => {
  const { record, afterRestart } = deployed();
  record(0, true);
  const state = afterRestart();
  expect(preStartStatus(state, state.tasks.get(taskId('web')) as TaskRecord, 0).kind).toBe('succeeded');
});

it('runs them for each replica of a global task', () => {
  const { record, status } = deployed({ replicas: 2, mode: 'global' });
  record(0, true);
  expect([status(0), status(1), record(1, true), status(0)]).toEqual(['succeeded', 'due', true, 'succeeded']);
});

const failover = (g = 1) => [close('web', 0, g), assign('web', 0, g + 1, 'n2')];

it.each<[string, drafts.Draft[], string]>([
  ['a failover', failover(), 'succeeded'],
  ['a restart', [{ ...desire('web', 'running', true), keepFiles: true } as drafts.Draft], 'succeeded'],
  ['a recreation', [desire('web', 'running', true)], 'due'],
  ['an update', [drafts.update('web', { ...WEB, image: 'web:2' })], 'due'],
  ['a stop', [desire('web', 'stopped'), desire('web', 'running')], 'due'],
])('after a success and %s', (_, later, expected) => {
  const { run, record, status } = deployed();
  record(0, true);
  run(...later);
  expect(status()).toBe(expected);
});

it('gives interrupted steps to the successor, and ignores a late success', () => {
  const { run, record, status } = deployed();
  record(0, false);
  run(...failover());
  expect([record(0, true), status(), record(0, false, 2)]).toEqual([false, 'due', true]);
});

it.each([
  [-1, 'due'],
  [1000, 'succeeded'],
])('after a failover from a backup taken at %i ms, they are %s', (offsetMs, expected) => {
  const { first, run, record, status } = deployed({ backup: drafts.POLICY, noReplication: true, onPartition: 'stop' });
  record(0, true);
  run(drafts.commit('web', 0, drafts.taken(1, first, 1, { at: wallMs(drafts.START + offsetMs) })), ...failover(first));
  expect(status()).toBe(expected);
});

it('keeps the other replicas and the dependents from starting after a failure', () => {
  const { state, run, record, status } = deployed({ replicas: 2 });
  record(0, false);
  run(end('web', 0, 1, 'failed'));
  expect([status(1), record(1, false)]).toEqual(['failed', false]);
  expect(unmetDependency(state, new Map(), [{ task: 'web' }])?.cause).toMatchObject({ isBlocked: true });
});

import { expect, it } from 'vitest';
import type { ControllerContext } from '../../../src/core/peer/controllers.ts';
import { createCatalog } from '../../../src/core/state/catalog.ts';
import { apply, createState, dumpState } from '../../../src/core/state/state.ts';
import { rolloutController } from '../../../src/features/rollout/core/controller.ts';
import { historyOf } from '../../../src/features/rollout/core/history.ts';
import { rolloutCore } from '../../../src/features/rollout/core.ts';
import { REVISIONS_KEPT } from '../../../src/features/rollout/model.ts';
import { dataSetOf } from '../../../src/model/backups.ts';
import type { Command } from '../../../src/model/commands.ts';
import { logIndex, monoMs, taskId } from '../../../src/model/ids.ts';
import type { TaskRecord } from '../../../src/model/records.ts';
import type { TaskSpec } from '../../../src/model/task-spec.ts';
import { taskAt } from '../../../src/model/task-update.ts';
import {
  assign,
  commit,
  type Draft,
  end,
  init,
  POLICY,
  remove,
  rootOf,
  START,
  submit,
  taken,
  update,
} from '../../core/state/fixtures.ts';

/** The task `app` on n1. Every command checks that the stored records match those in memory. */
function records(spec: Partial<TaskSpec>, version = 8) {
  const state = createState(createCatalog([rolloutCore]));
  const stored = new Map<string, unknown>();
  const run = (draft: Draft) => {
    const { puts, result } = apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command);
    for (const { key, value } of puts) value === null ? stored.delete(key) : stored.set(key, value);
    expect(Object.fromEntries(stored)).toEqual(
      Object.fromEntries([...dumpState(state)].map(({ key, value }) => [key, value])),
    );
    return result;
  };
  const task = () => state.tasks.get(taskId('app')) as TaskRecord;
  const send = (name: string, body: object) =>
    run({ type: 'feature', name, body: { taskId: 'app', revision: task().update?.revision, ...body } });
  const decide = () => {
    const ctx = { state, facts: new Map(), isAlive: () => true } as unknown as ControllerContext;
    for (const command of rolloutController.create()(ctx, monoMs(0)).commands ?? []) run(command);
  };
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  run({ ...founding, cluster: { ...founding.cluster, ...(version > 7 && { version }) } });
  run(submit('app', spec));
  const g = (task().slots[0]?.generation.g ?? 0) + 1;
  run(assign('app', 0, g, 'n1'));
  return { state, stored, run, send, decide, task, g };
}

it('an image that cannot be fetched touches no replica, and a late command is refused', () => {
  const { run, send, decide, task } = records({ runtime: 'docker', image: 'app:1' });
  run(update('app', { runtime: 'docker', image: 'app:typo' }));
  decide();
  expect(taskAt(task(), 0).spec.image).toBe('app:1');
  send('rollout.fetched', { error: 'no such image' });
  decide();
  expect(send('rollout.advance', { revision: 2, step: { action: 'complete' } })).toMatchObject({ code: 'stale' });
  decide();
  expect(task()).toMatchObject({ specVersion: 1, spec: { image: 'app:1' }, update: { status: 'rolled-back' } });
});

it('a failed migration stops the update of the task that depends on it', () => {
  const { run, decide, task } = records({});
  run(submit('migrate'));
  run(assign('migrate', 0, 1, 'n1'));
  run(update('app', { dependsOn: [{ task: 'migrate', condition: 'completed' }] }));
  decide();
  expect(taskAt(task(), 0).specVersion).toBe(1);
  run(end('migrate', 0, 1, 'failed'));
  decide();
  expect(task()).toMatchObject({ specVersion: 1, update: { message: expect.stringContaining('migrate') } });
});

it('kept backups expire with their revision, unless an operator pinned them too', () => {
  const { state, stored, run, send, task, g } = records({ backup: POLICY });
  const set = dataSetOf('app', 0);
  for (let i = 1; i <= 12; i++) {
    run(commit('app', 0, taken(i, g, i)));
    run(update('app', { backup: POLICY, args: [String(i)] }));
    send('rollout.advance', { step: { action: 'complete' } });
    if (i === 2) run({ type: 'backup.pin', set, root: rootOf(i) });
  }
  expect(historyOf(state, task())).toHaveLength(REVISIONS_KEPT);
  const pinned = state.dataSets.get(set)?.backups.filter((backup) => backup.pinned);
  expect(pinned?.map(({ sequence }) => sequence)).toEqual([2, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
  expect(send('task.rollback', { to: 12, withData: true })).toMatchObject({ ok: false });
  run(remove('app'));
  expect([...stored.keys()].filter((key) => /^(history|revision|rollout)/.test(key))).toEqual([]);
});

it('a cluster at version 7 applies an update as that release does', () => {
  const { run, task } = records({}, 7);
  run(update('app', { args: ['new'] }));
  expect(taskAt(task(), 0).specVersion).toBe(2);
  expect(task()).not.toHaveProperty('update');
});

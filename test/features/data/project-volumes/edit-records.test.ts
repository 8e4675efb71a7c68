import { expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { rollingUpdatesCore } from '#features/applications/rolling-updates/core.ts';
import { presentSeed, projectVolumesCore } from '#features/data/project-volumes/core.ts';
import { SETTLED_MS } from '#features/data/project-volumes/core/edits.ts';
import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, taskId } from '#model/ids.ts';
import { type Draft, init, START, submit, taken, update } from '#test/core/state/fixtures.ts';

const PREFIX = `files-${'1'.repeat(12)}-`;
const seed = (n: number): string => `${PREFIX}00000000-${String(n).padStart(32, '0')}`;
const mounting = (n: number, readOnly = true) => ({
  volumes: [{ name: 'conf', path: '/conf', readOnly, seed: seed(n) }],
});
const FOLDER = { node: 'n1', id: 'home' };

/** A task that was deployed from `FOLDER` with seed 1. */
function deployed() {
  const state = createState(createCatalog([rollingUpdatesCore, projectVolumesCore]));
  let at: number = START;
  const run = (draft: Draft) => apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at } as Command).result;
  const send = (name: string, body: object) => run({ type: 'feature', name, body });
  const store = (n: number) =>
    send('mounts.store', { set: dataSetOf(seed(n), 0), backup: { ...taken(n, 1, 1), parent: null } });
  const claim = (n: number, folder?: object) =>
    send('mounts.homes', {
      binds: [{ volume: 'conf', home: { ...(folder && { folder }), deployed: seed(n), seen: seed(n) } }],
    });
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  run({ ...founding, cluster: { ...founding.cluster, version: 15 } });
  store(1);
  claim(1, FOLDER);
  run(submit('app', mounting(1)));
  return {
    state,
    run,
    send,
    store,
    claim,
    edit: (n: number) => store(n) && send('mounts.edit', { volume: 'conf', folder: FOLDER, seed: seed(n), deleted: 0 }),
    wait: (ms: number) => (at += ms),
    filesOf: (n: number) => Number(presentSeed(state, seed(n)).slice(-32)),
    task: () => state.tasks.get(taskId('app')),
  };
}

it('an edit changes the files, but neither the task nor its history', () => {
  const { edit, filesOf, task } = deployed();
  const before = task();
  expect(edit(2)).toMatchObject({ ok: true });
  expect(filesOf(1)).toBe(2);
  expect(task()).toBe(before);
});

it('a deployment from elsewhere undoes the edits, also with the deployed seed, and the old folder delivers no more', () => {
  const { edit, claim, filesOf } = deployed();
  edit(2);
  claim(1);
  expect(edit(3)).toMatchObject({ code: 'stale' });
  expect(filesOf(1)).toBe(1);
});

it('a rollback undoes the edit that was made for the update, and keeps one from long before', () => {
  const { edit, wait, claim, run, filesOf } = deployed();
  edit(2);
  wait(SETTLED_MS);
  edit(3);
  edit(4);
  claim(4, FOLDER);
  run(update('app', mounting(4)));
  expect([filesOf(1), filesOf(4)]).toEqual([2, 4]);
});

it('keeps an edit that is saved between the upload of a deployment and its commit', () => {
  const { edit, store, claim, run, filesOf } = deployed();
  store(2);
  claim(2, FOLDER);
  edit(3);
  run(update('app', mounting(2)));
  expect(filesOf(2)).toBe(3);
});

it('a restart that names a seed gets exactly those files', () => {
  const { edit, run, filesOf } = deployed();
  edit(2);
  const seeds = [{ volume: 'conf', seed: seed(1) }];
  run({ type: 'task.desire', taskId: taskId('app'), desired: 'running', restart: true, seeds });
  expect(filesOf(1)).toBe(1);
});

it('leaves out an edit that was saved after a given time', () => {
  const { state, edit, wait } = deployed();
  edit(2);
  const now = wait(10 * SETTLED_MS);
  edit(3);
  const times = [START - 1, now - SETTLED_MS, now];
  expect(times.map((untilMs) => presentSeed(state, seed(1), untilMs))).toEqual([seed(1), seed(2), seed(3)]);
});

it('refuses an edit once a task writes to the bind', () => {
  const { edit, run } = deployed();
  run(submit('writer', mounting(1, false)));
  expect(edit(2)).toMatchObject({ code: 'not_found' });
});

it('no number of edits or uploads evicts the deployed, the settled or the present files', () => {
  const { state, edit, wait, store } = deployed();
  edit(2);
  wait(SETTLED_MS);
  for (let n = 3; n <= 30; n++) edit(n);
  for (let n = 31; n <= 50; n++) store(n);
  expect([1, 2, 15, 30].map((n) => state.dataSets.has(dataSetOf(seed(n), 0)))).toEqual([true, true, false, true]);
});

it('leaves no record once the files of the project are removed', () => {
  const { state, edit, run, send } = deployed();
  edit(2);
  run({ type: 'task.remove', taskId: taskId('app') });
  send('mounts.remove-seeds', { prefix: PREFIX });
  expect([state.dataSets.size, state.tables.get('mount-edit')?.size, state.tables.get('mount-home')?.size]).toEqual([
    0, 0, 0,
  ]);
});

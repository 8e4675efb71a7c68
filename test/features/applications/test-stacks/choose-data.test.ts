import { expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { chooseData } from '#features/applications/test-stacks/service/choose-data.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, taskId, wallMs } from '#model/ids.ts';
import { assign, commit, init, POLICY, START, submit, taken } from '#test/core/state/fixtures.ts';

/** Both services have a backup at 10 s, which is a common instant. `files` has another at 20 s. */
function shop() {
  const state = createState(createCatalog(FEATURE_CORES));
  const run = (draft: object, seconds = 0) =>
    expect(
      apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START + seconds * 1000 } as Command).result,
    ).toEqual({ ok: true });
  const g = (name: string) => state.tasks.get(taskId(name))?.slots[0]?.generation.g ?? 0;
  const backUp = (name: string, n: number, seconds: number) => {
    const backup = taken(n, g(name), n, { at: wallMs(START + seconds * 1000) });
    run(commit(name, 0, backup), seconds);
    return { set: `${name}.0`, root: backup.root };
  };
  run({ ...init, cluster: { ...(init as { cluster: object }).cluster, version: 14 } });
  for (const name of ['db', 'files']) {
    run(submit(name, { stack: 'shop', service: name, backup: { ...POLICY, keep: 10 }, onPartition: 'stop' }));
    run(assign(name, 0, g(name) + 1, 'n1'));
  }
  const backups = [backUp('db', 1, 10), backUp('files', 2, 10)];
  run({ type: 'feature', name: 'backup.instant', body: { at: START + 10_000, backups } }, 10);
  const later = backUp('files', 3, 20);
  const peer = { self: 'n1', state: () => state, facts: () => new Map(), members: () => new Map() };
  const ctx = { api: { driver: { peer } }, blobs: { paths: { of: () => ({}) } } } as never;
  async function choose(choice = {}) {
    const { items, notes } = await chooseData(ctx, 'shop', choice, AbortSignal.timeout(1000));
    return { seconds: items.map(({ snapshot }) => (snapshot.at - START) / 1000), isNoted: notes.length > 0 };
  }
  return { state, run, later, choose };
}

it('starts a test stack from the last common instant', async () =>
  expect(await shop().choose()).toEqual({ seconds: [10, 10], isNoted: false }));

it('prefers a later manual backup, and says that the moments differ', async () => {
  const { run, later, choose } = shop();
  run({ type: 'backup.pin', ...later }, 21);
  expect(await choose()).toEqual({ seconds: [10, 20], isNoted: true });
});

it('never gives the present version the data from before its deployment', async () => {
  const { state, run, choose } = shop();
  const spec = { ...state.tasks.get(taskId('files'))?.spec, env: { VERSION: '2' } };
  run({ type: 'task.update', taskId: 'files', spec }, 15);
  expect(await choose()).toEqual({ seconds: [10, 20], isNoted: true });
});

it('refuses a time before the first backup', () =>
  expect(shop().choose({ atMs: START + 5000 })).rejects.toMatchObject({ code: 'not_found' }));

import { expect, test } from 'vitest';
import { createHoldingsCheck } from '#features/data/backup/service/holdings-check.ts';
import { SILENT_LOG } from '#ports/log.ts';

/** Machine `a`, which the records name as a holder of two backups of three. `disk` is what it really has. */
function holder(fetchMs = 0) {
  const backups = [
    { root: 'old', holders: ['a', 'b'] },
    { root: 'elsewhere', holders: ['b'] },
    { root: 'new', holders: ['a', 'b'] },
  ];
  const state = {
    tables: new Map(),
    dataSetsByHolder: new Map([['a', ['db.0']]]),
    dataSets: new Map([['db.0', { backups, branches: [] }]]),
  };
  const world = { disk: [] as string[], rollbacks: 0, now: 0, isReachable: true };
  const get = async ({ root }: { root: string }): Promise<number> => {
    if (!world.isReachable) throw new Error('no route');
    world.now += fetchMs;
    return world.disk.push(root);
  };
  const peer = { self: 'a', state: () => state, rollbacks: () => world.rollbacks };
  const ctx = { peer, blobs: { get }, clock: { mono: () => world.now }, log: SILENT_LOG };
  return { world, round: createHoldingsCheck(ctx as never, new AbortController().signal) };
}

test('held backups are fetched once after a start, newest first, and again after a rollback', async () => {
  const { world, round } = holder();
  await round(false);
  await round(true);
  expect(world.disk).toEqual(['new', 'old']);
  Object.assign(world, { disk: [], rollbacks: 1 });
  await round(false);
  expect(world.disk).toEqual(['new', 'old']);
});

test('a long check continues in the next round', async () => {
  const { world, round } = holder(5000);
  await round(false);
  expect(world.disk).toEqual(['new']);
  await round(false);
  expect(world.disk).toEqual(['new', 'old']);
});

test('what could not be fetched is retried', async () => {
  const { world, round } = holder();
  world.isReachable = false;
  await round(false);
  world.isReachable = true;
  await round(true);
  expect(world.disk).toEqual(['new', 'old']);
});

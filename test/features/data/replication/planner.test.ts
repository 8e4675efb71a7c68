import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { VolumeRecord } from '#core/state/replicated-volumes.ts';
import { createState } from '#core/state/snapshot.ts';
import { Planner } from '#features/data/replication/service/planner.ts';
import { Recoveries } from '#features/data/replication/service/recoveries.ts';
import { dataSetOf } from '#model/backups.ts';
import { temporaryDirectory } from '#test/features/monitoring/logs/bed.ts';

const GIB = 1024 ** 3;
const set = dataSetOf('db', 0);
const volume = { id: 'v', primary: 'a', inSync: ['a'], stale: [] } as unknown as VolumeRecord;

function viewOf(memoryBytes: number) {
  const each = (value: object) => new Map(['a', 'b'].map((id) => [id, value]));
  return {
    state: { ...createState(), peers: each({ availability: 'active', labels: {} }) },
    facts: each({
      labels: {},
      resources: { canReplicate: true, diskBytes: 9, memoryBytes },
      load: { diskUsedBytes: 0 },
    }),
    isAlive: () => true,
    condition: () => ({ kind: 'ok' }),
  };
}

test.each([
  [1, []],
  [2, ['b']],
])(
  'right after a failover with minCopies %i the targets are %j, and a spare follows in any case',
  (minCopies, first) => {
    const view = viewOf(8 * GIB);
    let now = 0;
    const clock = { mono: () => now } as never;
    const recoveries = new Recoveries(clock, () => []);
    const planner = new Planner({ clusterView: () => view } as never, clock, recoveries);
    const targets = () => planner.settingsFor(set, volume, [], { copies: 2, minCopies }).plan.targets;
    recoveries.failingOver(set);
    recoveries.starting(set);
    expect(targets()).toEqual(first);
    now = 3000;
    expect(targets()).toEqual(['b']);
  },
);

test('a large volume gets a copy on a spare machine only once the absence has lasted', () => {
  const view = { ...viewOf(8 * GIB), isAlive: (id: string) => id !== 'c' };
  view.state.peers.set('c', { availability: 'active', labels: {} });
  let now = 0;
  const clock = { mono: () => now } as never;
  const planner = new Planner({ clusterView: () => view } as never, clock, new Recoveries(clock, () => []));
  const mounts = [{ set, status: { copies: [], usedBytes: GIB } }] as never;
  const targets = [0, 179_000, 180_000].map((ms) => {
    now = ms;
    return planner.settingsFor(set, { ...volume, stale: ['c'] } as never, mounts).plan.targets;
  });
  expect(targets).toEqual([[], [], ['b']]);
});

test.each([
  [8, ['b']],
  [2, []],
])('beside another resync, a machine with %i GiB has the targets %j', (gib, expected) => {
  const clock = { mono: () => 0 } as never;
  const planner = new Planner(
    { clusterView: () => viewOf(gib * GIB) } as never,
    clock,
    new Recoveries(clock, () => []),
  );
  const other = { set: dataSetOf('other', 0), status: { copies: [{ node: 'b', state: 'resyncing', error: '' }] } };
  expect(planner.settingsFor(set, volume, [other] as never, { copies: 2, minCopies: 1 }).plan.targets).toEqual(
    expected,
  );
});

test.each([
  [4, 2],
  [0.7, 1],
])(
  'of five volumes that lack a copy, a machine with %d cores resyncs %i, also before any has connected',
  (cpus, count) => {
    const view = viewOf(8 * GIB);
    Object.assign(view.facts.get('a') ?? {}, { resources: { canReplicate: true, diskBytes: 9, cpus } });
    const active = { ...volume, active: { chosen: '' } } as unknown as VolumeRecord;
    const mounts = [0, 1, 2, 3, 4].map((slot) => ({ set: dataSetOf('db', slot), status: { copies: [] as object[] } }));
    view.state.tables.set('replicated-volume', new Map(mounts.map((one) => [one.set, active])));
    const clock = { mono: () => 0 } as never;
    const planner = new Planner({ clusterView: () => view } as never, clock, new Recoveries(clock, () => []));
    const resyncing = () =>
      mounts.filter(
        (one) =>
          planner.settingsFor(one.set, active, mounts as never, { copies: 2, minCopies: 1 }).plan.targets.length > 0,
      );
    expect([resyncing(), resyncing()]).toEqual([mounts.slice(0, count), mounts.slice(0, count)]);
    // A copy that cannot be reached does not keep the others waiting.
    mounts[0]?.status.copies.push({ node: 'b', state: 'down', error: 'refused' });
    expect(resyncing()).toContain(mounts[count]);
  },
);

test('a copy that has filled most of its disk stays the target, also after a restart', async () => {
  const view = viewOf(8 * GIB);
  const disk = (usedGib: number) => ({
    labels: {},
    resources: { canReplicate: true, diskBytes: 100 * GIB },
    load: { diskUsedBytes: usedGib * GIB },
  });
  view.state.peers.set('c', { availability: 'active', labels: {} });
  view.facts.set('b', disk(50)).set('c', disk(0));
  const dataDir = temporaryDirectory();
  mkdirSync(join(dataDir, 'replicated/v'), { recursive: true });
  const clock = { mono: () => 0 } as never;
  const targetsAfterStart = (copies: object[]) =>
    new Planner({ clusterView: () => view } as never, clock, new Recoveries(clock, () => []), dataDir).settingsFor(
      set,
      volume,
      [{ set, status: { copies, usedBytes: 60 * GIB } }] as never,
    ).plan.targets;
  expect(targetsAfterStart([])).toEqual(['c']);
  const resync = { node: 'b', state: 'resyncing', error: '', doneBytes: 50 * GIB, totalBytes: 60 * GIB };
  expect(targetsAfterStart([resync])).toEqual(['b']);
  await until('it is saved', 10_000, () => existsSync(join(dataDir, 'replicated/v/resyncs.json')));
  expect(targetsAfterStart([])).toEqual(['b']);
});

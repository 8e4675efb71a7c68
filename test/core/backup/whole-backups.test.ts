import { expect, test } from 'vitest';
import { copiesOf, isNewHolderEarly } from '#core/backup/whole-backups.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { DataSetRecord } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { admit, assign, commit, init, POLICY, story, submit, taken } from '#test/core/state/fixtures.ts';

const [GIB, MINUTE_MS] = [1024 ** 3, 60_000];

interface Layout {
  /** Machines are the digits 1 to 4, and the task runs on 1. */
  holders: string;
  inSync: string;
  stale?: string;
  away?: string;
  drained?: string;
  sizeBytes?: number;
  copies?: number;
  damage?: object;
}

function clusterOf({ holders, inSync, stale = '', away = '', drained = '', copies = 2, ...more }: Layout) {
  const ids = (digits: string) => [...digits].map((digit) => nodeId(`n${digit}`));
  const policy = { ...POLICY, copies };
  const volumes = [{ name: 'd', path: '/d', readOnly: false }];
  const db = submit('db', { backup: policy, volumes, onPartition: 'stop', replication: { copies: 2, minCopies: 1 } });
  const s = story(init, admit('n2'), admit('n3'), admit('n4'), db, assign('db', 0, 6, 'n1'));
  s.run(commit('db', 0, taken(1, 6, 1, { holders: ids(holders), sizeBytes: more.sizeBytes ?? 2 * GIB })));
  const { state } = s;
  s.run({ type: 'setting.set', key: 'cluster.version', value: String(RECORDS_VERSION) });
  for (const id of ids(drained)) Object.assign(state.peers.get(id) ?? {}, { availability: 'drain' });
  const volume = { inSync: ids(inSync), stale: ids(stale), active: {}, damage: more.damage };
  replicatedVolumes.put({ state, puts: new Map() } as never, 'db.0', volume as never);
  const facts = new Map(ids('1234').map((id) => [id, { resources: { canReplicate: true } } as never]));
  const view = { state, facts, isAlive: (id: string) => !away.includes(id.slice(1)) };
  return { view, policy, set: [...state.dataSets.values()][0] as DataSetRecord };
}

test.each<[string, Layout, number]>([
  ['counts while a machine without a backup has the other live copy', { holders: '13', inSync: '12' }, 2],
  ['does not count while that machine is away', { holders: '13', inSync: '12', away: '2' }, 1],
  ['does not count while that machine catches up', { holders: '13', inSync: '1', stale: '2' }, 1],
  ['does not count if the data is on two machines only', { holders: '13', inSync: '13' }, 1],
  ['does not count while a live copy is damaged', { holders: '13', inSync: '12', damage: {} }, 1],
  ['does not count if it is surplus', { holders: '134', inSync: '12' }, 2],
  ['does not count if it is small', { holders: '13', inSync: '12', sizeBytes: 1000 }, 1],
  ['does not count as the only one that is wanted', { holders: '1', inSync: '12', copies: 1 }, 0],
])("the backup on the task's machine %s", (_, layout, copies) => {
  const { view, set, policy } = clusterOf(layout);
  expect(copiesOf(view, set.backups[0], policy, set).copies).toBe(copies);
});

const NEVER = 100;

test.each<[string, Layout, number]>([
  ['for a holder that is away', { holders: '23', inSync: '12', away: '3' }, 6],
  ['for no holder of little data', { holders: '23', inSync: '12', away: '3', sizeBytes: GIB / 2 }, 0],
  ['for no drained holder', { holders: '23', inSync: '12', away: '3', drained: '3' }, 0],
  ['for nothing if no holder is away', { holders: '2', inSync: '12' }, 0],
  ['for a former live copy, with which the own backup counts', { holders: '13', inSync: '13', stale: '2' }, 15],
  ['for nothing if the machines without a backup are new', { holders: '13', inSync: '13' }, 0],
  [
    'for as long as a live copy is made on such a machine',
    { holders: '13', inSync: '1', stale: '2', away: '2' },
    NEVER,
  ],
  ['for nothing more once that copy is in sync', { holders: '1', inSync: '12', stale: '4' }, 0],
])('a new holder waits %s', (_, layout, minutes) => {
  const { view, set } = clusterOf(layout);
  let waited = 0;
  while (waited < NEVER && isNewHolderEarly(view, set, waited * MINUTE_MS)) waited++;
  expect(waited).toBe(minutes);
});

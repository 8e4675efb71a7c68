import { expect, test } from 'vitest';
import type { VolumeRecord } from '../../../src/core/state/replicated-volumes.ts';
import { createState } from '../../../src/core/state/state.ts';
import { Planner } from '../../../src/features/replication/service/planner.ts';
import { dataSetOf } from '../../../src/model/backups.ts';

test.each([
  [1, []],
  [2, ['b']],
])(
  'right after a failover with minCopies %i the targets are %j, and a spare follows in any case',
  (minCopies, first) => {
    const each = (value: object) => new Map(['a', 'b'].map((id) => [id, value]));
    const view = {
      state: { ...createState(), peers: each({ availability: 'active', labels: {} }) },
      facts: each({ labels: {}, resources: { canReplicate: true, diskBytes: 9 }, load: { diskUsedBytes: 0 } }),
      isAlive: () => true,
      condition: () => ({ kind: 'ok' }),
    };
    let now = 0;
    const planner = new Planner({ clusterView: () => view } as never, { mono: () => now } as never);
    const set = dataSetOf('db', 0);
    const volume = { id: 'v', primary: 'a', inSync: ['a'], stale: [] } as unknown as VolumeRecord;
    const targets = () => planner.settingsFor(set, volume, [], { copies: 2, minCopies }).plan.targets;
    planner.failedOver(set);
    expect(targets()).toEqual(first);
    now = 3000;
    expect(targets()).toEqual(['b']);
  },
);

import { readFileSync } from 'node:fs';
import { describe, expect, it, vi } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import { describeRestore } from '#model/restore-report.ts';
import { replicationProblems, summarizeReplication, taskLosesNothing } from '#features/data/replication/text.ts';
import { FeatureViews } from '#services/api/feature-views.ts';
import { replicationViews } from '#features/data/replication/service/views.ts';
import type { ReplicationView } from '#services/api/schemas-data.ts';
import { choose, commit, desire, submit, taken } from '#test/core/state/fixtures.ts';
import { copyStatus, N1, N2, N3, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

type Options = Parameters<typeof replicatedCluster>[0];
const shown = (options: Options) => replicatedCluster(options).taskView().slots[0]?.replication as ReplicationView;

describe("a slot's replication", () => {
  const refused = copyStatus(N2, { state: 'connecting', error: 'connection refused' });
  it.each<[Options, string, string]>([
    [{ inSync: null }, 'starting', ''],
    [{}, 'in sync 2/2', ''],
    [{ status: { copies: [copyStatus(N3)] } }, 'in sync 2/2 (n3 40%)', ''],
    [{ inSync: [N1], status: { copies: [copyStatus(N2)] } }, 'catching up 1/2 (n2 40%)', ''],
    [{ inSync: [N1], status: { copies: [copyStatus(N2, { state: 'streaming' })] } }, 'catching up 1/2 (n2 99%)', ''],
    [{ inSync: [N1], status: { copies: [copyStatus(N2, { totalBytes: 0 })] } }, 'catching up 1/2 (n2 0%)', ''],
    [{ inSync: [N1], status: { copies: [refused] } }, 'degraded 1/2', 'n2: connection refused'],
    [{ inSync: [N1] }, 'degraded 1/2', 'no spare machine has begun a copy yet'],
    [
      { inSync: [N1], dead: [N2, N3], status: { copies: [copyStatus(N2)] } },
      'degraded 1/2',
      'no spare machine can hold a copy',
    ],
    [
      { dead: [N2], status: { usedBytes: 2 ** 31 } },
      'degraded 1/2',
      'n2 is not alive; a spare machine gets a new copy once n2 has been away for 6m, or after task-org node drain n2',
    ],
    [{ dead: [N1, N2] }, 'degraded 0/2', 'n1 is not alive; n2 is not alive; no in-sync copy is available'],
  ])('%j is %s', (options, summary, reason) => {
    const view = shown(options);
    expect([summarizeReplication(view), view.reason]).toEqual([summary, reason]);
  });

  it('never counts a copy on a machine that is not alive, whatever the records and the primary say', () => {
    for (const status of ['suspect', 'agent-down', 'dead', 'left']) {
      const cluster = replicatedCluster({ status: { copies: [copyStatus(N2, { state: 'streaming' })] } });
      expect(taskLosesNothing(cluster.taskView())).toBe(true);
      cluster.members.set(N2, { status });
      const task = cluster.taskView();
      expect(task.slots[0]?.replication).toMatchObject({ state: 'degraded', primary: 'n1', inSync: ['n1'] });
      expect([taskLosesNothing(task), task.data?.recoveryMs]).toEqual([false, null]);
    }
  });

  it('never counts a damaged copy', () => {
    const repairing = shown({ damage: { nodes: [N2], reason: 'n2 is being repaired' } });
    expect(repairing).toMatchObject({ state: 'degraded', inSync: ['n1'], reason: 'n2 is being repaired' });
    expect(repairing).not.toHaveProperty('hasLostData');
    const lost = shown({ damage: { reason: '/d/ledger is damaged' }, status: { differingPieces: 1 } });
    expect(lost).toMatchObject({ inSync: [], hasLostData: true, writesWaiting: '' });
    expect(replicationProblems(lost)).toEqual(['degraded: /d/ledger is damaged']);
  });

  it('says that the disks of the spare machines are full', () => {
    const cluster = replicatedCluster({ inSync: [N1], dead: [N3] });
    const faults = [{ kind: 'disk-full', affects: ['storage'], cause: 'its disk is full', remedy: '' }];
    Object.assign(cluster.facts.get(N2) ?? {}, { faults });
    expect(cluster.taskView().slots[0]?.replication?.reason).toBe(
      'n2: its disk is full; no spare machine can hold a copy',
    );
  });

  it('says that the spare machine is drained', () => {
    const cluster = replicatedCluster({ inSync: [N1], dead: [N3] });
    Object.assign(cluster.state.peers.get(N2) ?? {}, { availability: 'drain' });
    expect(cluster.taskView().slots[0]?.replication?.reason).toBe(
      'n2: it is drained; no spare machine can hold a copy',
    );
  });

  it("ignores a dead primary's last status", () => {
    const view = shown({ dead: [N1], status: { copies: [copyStatus(N3)], stalledMs: 5000 } });
    expect(view).toMatchObject({ state: 'degraded', inSync: ['n2'], catchingUp: [], writesWaiting: '' });
    expect(view).not.toHaveProperty('stalledMs');
  });

  it('names waiting writes, a disk error and differing pieces', () => {
    expect(replicationProblems(shown({ status: {} }))).toEqual([]);
    expect(replicationProblems(shown({ status: { stalledMs: 2500, error: 'disk full', differingPieces: 3 } }))).toEqual(
      ['writes have been waiting for 3s', 'n1: disk full', 'its copies differ in 3 pieces'],
    );
    expect(shown({ dead: [N2], spec: { replication: { copies: 2, minCopies: 2 } } }).writesWaiting).toBe(
      'writes wait: minCopies is 2, and 1 is in sync',
    );
  });

  it('is shown for a stopped task and for the members of a group, and absent without replication', () => {
    const cluster = replicatedCluster();
    cluster.run(submit('app', { group: 'db', onPartition: 'stop' }));
    cluster.run(submit('web'));
    cluster.run(desire('db', 'stopped'));
    for (const name of ['db', 'app'])
      expect(cluster.taskView(name).slots[0]?.replication).toMatchObject({ state: 'in-sync', inSync: ['n1', 'n2'] });
    expect(cluster.taskView('web').slots[0]).not.toHaveProperty('replication');
  });

  it('starts again when an operator chooses a backup', () => {
    const cluster = replicatedCluster();
    cluster.run(commit('db', 0, taken(2, 6, 2)));
    cluster.run(desire('db', 'stopped'));
    expect(cluster.run(choose('db', 0, 1)).result.ok).toBe(true);
    expect(cluster.taskView().slots[0]?.replication).toMatchObject({ state: 'starting', inSync: [] });
  });

  it('expects a short lease and no restore in the time to recover', () => {
    expect(replicatedCluster().taskView().data?.recoveryMs).toBe(3000);
    expect(replicatedCluster({ inSync: null }).taskView().data?.recoveryMs).toBeGreaterThan(100_000);
  });
});

it('only live primaries are asked for their status', async () => {
  const volumes = { statuses: () => [], statusesOn: vi.fn(async () => new Map()) };
  await replicationViews(replicatedCluster({ dead: [N1] }).driver.peer, volumes).ask?.();
  await replicationViews(replicatedCluster().driver.peer, volumes).ask?.();
  expect(volumes.statusesOn.mock.calls).toEqual([[[N1]]]);
});

it('shows what the primary reports once it has been asked, which a task without replication never does', async () => {
  const { driver, volumes, run, task } = replicatedCluster({ status: { usedBytes: 7 } });
  run(submit('web'));
  const views = new FeatureViews([replicationViews(driver.peer, volumes)]);
  const usedBytes = (seen: FeatureViews) => seen.slotFields(task('db'), 0).replication?.usedBytes;
  const asked = await Promise.all([views.ask(), views.ask(task('db')), views.ask(task('web'))]);
  expect([views, ...asked].map(usedBytes)).toEqual([undefined, 7, 7, undefined]);
  expect(views.slotFields(task('db'), 0).replication?.state).toBe('in-sync');
});

describe('why', () => {
  const why = (options: Options, filters: string[] = []) => {
    const cluster = replicatedCluster(options);
    const rejections = filters.map((filter) => ({ filter }));
    return cluster.views.whyFields(cluster.task('db'), rejections).replication ?? [];
  };
  const wayOut = [
    'volume db.0: its data is on n1, n2, and the task waits until it can run there',
    'volume db.0: task-org restore db goes back to a backup instead, without later writes',
  ];

  it('says where the data is, and the way out, when no in-sync machine can take the task', () => {
    expect(why({ dead: [N1, N2] }).slice(-2)).toEqual(wayOut);
    expect(why({ dead: [N1] }, ['memory', 'in-sync copy']).slice(-2)).toEqual(wayOut);
  });

  it('suggests no restore during an ordinary failover or move', () => {
    expect(why({ dead: [N1] }).join()).not.toContain('restore');
    expect(why({}, ['in-sync copy'])).toEqual(['volume db.0: in sync 2/2, on n1, n2']);
  });

  it('reports that a replica continued from an in-sync copy', () => {
    expect(describeRestore({ source: 'replica', backup: null, previousNode: N1, missingMs: 0 }, 'n1', false)).toBe(
      'continued from an in-sync copy of its volumes; no flushed writes are missing',
    );
  });
});

describe('metrics', () => {
  const { views, driver, volumes } = replicatedCluster({
    dead: [N2],
    status: { copies: [copyStatus(N3)], stalledMs: 1500, flushes: 7 },
  });

  it('have the values of the records and the primary', async () => {
    expect((await views.metrics()).split('\n')).toEqual(
      expect.arrayContaining([
        'taskorg_volume_copies_in_sync{volume="db.0"} 1',
        'taskorg_volume_copies_wanted{volume="db.0"} 2',
        'taskorg_volume_resync_remaining_bytes{volume="db.0"} 60',
        'taskorg_volume_stalled_seconds{volume="db.0"} 1.5',
        'taskorg_volume_flushes_total{volume="db.0"} 7',
      ]),
    );
  });

  it('are those that the manual lists, and none without replicated volumes', async () => {
    const exposed = (await views.metrics()).match(/(?<=^# TYPE )\w+/gm);
    const listed = readFileSync('docs/metrics.md', 'utf8').match(/taskorg_volume_\w+/g);
    expect(exposed?.sort()).toEqual(listed?.sort());
    const empty = createState();
    expect(await replicationViews({ ...driver.peer, state: () => empty }, volumes).metrics?.()).toBe('');
  });
});

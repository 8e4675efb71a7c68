import { expect, it, onTestFinished, vi } from 'vitest';
import { overdueSets } from '#features/data/backup/service/overdue.ts';
import { createRemoteData } from '#features/data/backup/service/remote-data.ts';
import { dataRiskOf } from '#features/monitoring/status/text.ts';
import { overdueAfterMs } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { nodeId } from '#model/ids.ts';
import { look, viewTask } from '#services/api/views.ts';
import { HOUR, START } from '#test/core/state/fixtures.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { N1, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

it('a running replica without a completed backup becomes overdue, whether or not the scheduler knows of it', async () => {
  const cluster = new DataCluster(['source', 'second'], 1);
  onTestFinished(() => cluster.machines.end());
  cluster.records.assign(cluster.slot, nodeId('source'));
  const real = await cluster.ctx(cluster.machines.add('source'));
  const everyMs = cluster.records.task.spec.backup?.everyMs as number;
  const limitMs = overdueAfterMs(everyMs);
  let [now, startedAt, state, restarts] = [2e12, 0, 'running', 0];
  const peer = {
    ...real.peer,
    replicas: () => real.peer.replicas().map((one) => ({ ...one, startedAt, state, restarts })),
  };
  const ctx = { ...real, peer, clock: { ...real.clock, mono: () => now, wall: () => now } };
  const statuses = new Map();
  const data = createRemoteData({ ctx, scheduler: { statuses: () => statuses } } as never);
  const isOverdueAfter = async (ms: number) => {
    now += ms;
    return (await data.looks()).get(SET)?.isOverdue === true;
  };
  // The replica is older than the agent, which gets one interval for a backup of its own.
  expect([await isOverdueAfter(everyMs + 120_000), await isOverdueAfter(1)]).toEqual([false, true]);
  statuses.set(SET, { at: now, error: '' });
  expect([await isOverdueAfter(limitMs), await isOverdueAfter(1)]).toEqual([false, true]);
  startedAt = now;
  expect([await isOverdueAfter(limitMs), await isOverdueAfter(1)]).toEqual([false, true]);
  [startedAt, restarts] = [now, 1];
  expect(await isOverdueAfter(1)).toBe(true);
  // The clock was ahead at the last backup.
  statuses.set(SET, { at: now + 1e10, error: '' });
  expect(await isOverdueAfter(1)).toBe(true);
  state = 'stopping';
  expect(await isOverdueAfter(1)).toBe(false);
});

it('an overdue backup puts data at risk, although its copies are in sync', () => {
  const { driver, views } = replicatedCluster();
  const task = [...driver.peer.state().tasks.values()][0];
  const riskIf = (isOverdue: boolean, error = '') => {
    const looks = new Map([[SET, { at: null, error, isOverdue }]]);
    return dataRiskOf(viewTask(look(driver.peer, new Map(), looks, views), task as never));
  };
  expect(riskIf(false)).toBeUndefined();
  expect(riskIf(true)).toMatchObject({ label: 'BACKUP OVERDUE', next: 'task-org backup now db', isSafe: false });
  expect([riskIf(false, 'it fails')?.isSafe, riskIf(true, 'it fails')?.isSafe]).toEqual([true, false]);
});

it('status gives the way back from a rewrite, and says what space has cost', () => {
  const { driver, views } = replicatedCluster();
  const task = viewTask(
    look(driver.peer, new Map(), new Map(), views),
    [...driver.peer.state().tasks.values()][0] as never,
  );
  const riskIf = (data: object) => dataRiskOf({ ...task, data: { ...task.data, copiesWanted: 0, ...data } as never });
  const held = [{ backup: 'bafkreic7e3c4vfexxa', cause: 'rewritten', reason: 'many files' }];
  expect(riskIf({ held, error: 'no space' })).toMatchObject({
    problem: 'a backup is held: many files; new backups fail: no space',
    next: 'task-org restore db --backup c7e3c4vfexxa; if you meant that: task-org backup release db',
    isSafe: false,
  });
  expect(riskIf({ spared: [held[0]?.backup], error: 'no space' })?.problem).toContain('thinning spares c7e3c4vfexxa');
  expect(riskIf({ thinned: { backups: 3, oldestAt: START } })).toMatchObject({
    label: 'HISTORY THINNED',
    isSafe: true,
  });
});

it('a machine that does not answer is asked again, and then does not count as backed up', async () => {
  const { driver, facts, task } = replicatedCluster();
  Object.assign(facts.get(N1) ?? {}, { copies: [{ taskId: task('db').id, slot: 0, state: 'running' }] });
  const looksAt = async (wall: number, slowMs: number) => {
    const request = async (
      _node: unknown,
      _method: unknown,
      _payload: unknown,
      { timeoutMs }: { timeoutMs: number },
    ) => (timeoutMs > slowMs ? encodeCbor([{ set: SET, agoMs: 0, error: '' }]) : Promise.reject(new Error('timeout')));
    const ctx = { peer: driver.peer, clock: { mono: () => 0, wall: () => wall } };
    return (await createRemoteData({ ctx, transport: { request } } as never).looks()).get(SET);
  };
  expect(await looksAt(START + 60_000, Infinity)).toBeUndefined();
  expect(await looksAt(START + HOUR, 1000)).toMatchObject({ isOverdue: false, error: '' });
  expect(await looksAt(START + HOUR, Infinity)).toMatchObject({
    isOverdue: true,
    error: expect.stringContaining('does not answer'),
  });
});

it('a failover does not hide a long backup that is overdue', () => {
  const { driver, task } = replicatedCluster();
  const replicas = () => [{ taskId: task('db').id, slot: 0, state: 'running', restarts: 0, startedAt: START + HOUR }];
  const overdueWith = (progress: object) =>
    overdueSets(
      { peer: { ...driver.peer, replicas }, clock: { wall: () => START + HOUR }, progress } as never,
      new Map(),
      HOUR,
    ).size;
  expect([overdueWith(new Map()), overdueWith(new Map([[SET, { doneBytes: 1, totalBytes: 9 }]]))]).toEqual([0, 1]);
});

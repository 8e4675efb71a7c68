import { expect, it, onTestFinished, vi } from 'vitest';
import { createRemoteData } from '../../../src/features/backup/service/remote-data.ts';
import { dataRiskOf } from '../../../src/features/status/text.ts';
import { overdueAfterMs } from '../../../src/model/backups.ts';
import { nodeId } from '../../../src/model/ids.ts';
import { look, viewTask } from '../../../src/services/api/views.ts';
import { DataCluster, SET } from '../../fixtures/data-cluster.ts';
import { replicatedCluster } from '../../fixtures/replicated-cluster.ts';

vi.mock('../../../src/adapters/worker/worker-link.ts', () => import('../../fixtures/worker-here.ts'));

it('a running replica without a completed backup becomes overdue, whether or not the scheduler knows of it', async () => {
  const cluster = new DataCluster(['source', 'second'], 1);
  onTestFinished(() => cluster.machines.end());
  cluster.records.assign(cluster.slot, nodeId('source'));
  const real = await cluster.ctx(cluster.machines.add('source'));
  const limitMs = overdueAfterMs(cluster.records.task.spec.backup?.everyMs as number);
  let [now, startedAt, state] = [1e12, 0, 'running'];
  const peer = { ...real.peer, replicas: () => real.peer.replicas().map((one) => ({ ...one, startedAt, state })) };
  const ctx = { ...real, peer, clock: { ...real.clock, mono: () => now, wall: () => now } };
  const statuses = new Map();
  const data = createRemoteData({ ctx, scheduler: { statuses: () => statuses } } as never);
  const isOverdueAfter = async (ms: number) => {
    now += ms;
    return (await data.looks()).get(SET)?.isOverdue === true;
  };
  // The replica is older than the agent, which gets the time for a backup of its own.
  expect([await isOverdueAfter(limitMs), await isOverdueAfter(1)]).toEqual([false, true]);
  statuses.set(SET, { at: now, error: '' });
  expect([await isOverdueAfter(limitMs), await isOverdueAfter(1)]).toEqual([false, true]);
  startedAt = now;
  expect([await isOverdueAfter(limitMs), await isOverdueAfter(1)]).toEqual([false, true]);
  state = 'stopping';
  expect(await isOverdueAfter(1)).toBe(false);
});

it('an overdue backup puts data at risk, although its copies are in sync', () => {
  const { driver, views } = replicatedCluster();
  const task = [...driver.peer.state().tasks.values()][0];
  const riskIf = (isOverdue: boolean) => {
    const looks = new Map([[SET, { at: null, error: '', isOverdue }]]);
    return dataRiskOf(viewTask(look(driver.peer, new Map(), looks, views), task as never));
  };
  expect(riskIf(false)).toMatchObject({ isSafe: true });
  expect(riskIf(true)).toMatchObject({ label: 'BACKUP OVERDUE', next: 'task-org backup now db', isSafe: false });
});

import { expect, it } from 'vitest';
import { branchAlerts, machineAlerts, taskAlerts } from '../../../src/features/webhooks/conditions.ts';
import { AlertTracker } from '../../../src/features/webhooks/core-tracker.ts';
import type { DataSetRecord } from '../../../src/model/backups.ts';
import type { TaskView } from '../../../src/services/api/schemas.ts';

const lost = machineAlerts({ name: 'a', status: 'dead' });
const task = (state: string, name = 'db') =>
  ({ name, desired: 'running', startedAt: 0, slots: [{ state }], data: { recoveryPointAt: 1000 } }) as TaskView;

it('keeps an alert due until it is delivered, and resolves it after a quiet period', () => {
  const tracker = new AlertTracker();
  const open = new Map(lost.map((alert) => [alert.key, alert]));
  expect(tracker.step(lost, new Map(), 0)).toMatchObject([{ status: 'firing' }]);
  expect(tracker.step([], new Map(), 1)).toMatchObject([{ status: 'firing' }]);
  expect([tracker.step([], open, 2), tracker.step(lost, open, 3), tracker.step([], open, 40_000)].flat()).toEqual([]);
  expect(tracker.step([], open, 70_000)).toMatchObject([{ status: 'resolved' }]);
});

it('reports a backup that stays stale while its task runs', () => {
  expect(taskAlerts(task('running'), 60_000, 181_000)).toEqual([]);
  expect(taskAlerts(task('finished'), 60_000, 182_000)).toEqual([]);
  const stale = taskAlerts(task('running'), 60_000, 182_000);
  const tracker = new AlertTracker();
  expect(tracker.step(stale, new Map(), 0)).toEqual([]);
  expect(tracker.step(stale, new Map(), 30_000)).toMatchObject([{ alert: { key: 'backup.stale/db' } }]);
});

it('reports only new branches', () => {
  const set = { id: 'db.0', branches: [{ index: 5 }, { index: 6 }] } as unknown as DataSetRecord;
  expect(branchAlerts(set, 5)).toMatchObject([{ key: 'branch.created/db.0/6' }]);
});

it('reports a lost machine among any number of failing tasks', () => {
  const failing = Array.from({ length: 999 }, (_, i) => taskAlerts(task('backoff', `t${i}`), 0, 0)).flat();
  const due = new AlertTracker().step([...failing, ...lost], new Map(), 0);
  expect(due).toHaveLength(257);
  expect(due.at(-1)?.alert.type).toBe('machine.lost');
});

import { expect, it } from 'vitest';
import {
  branchAlerts,
  capacityAlert,
  machineAlerts,
  replicationAlerts,
  shortfallsOfLost,
  taskAlerts,
  waitingAlerts,
} from '#features/monitoring/alerts/conditions.ts';
import { AlertTracker } from '#features/monitoring/alerts/core-tracker.ts';
import type { DataSetRecord } from '#model/backups.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { copyStatus, N1, N2, N3, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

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

it('reports a replica that has waited a minute since it lost its machine, but not a new one', () => {
  const alerts = (kind: string) =>
    waitingAlerts({
      spec: { name: 'v' },
      desired: 'running',
      slots: [{ state: { kind, reason: 'it yielded' } }],
    } as never);
  expect(alerts('pending')).toEqual([]);
  const tracker = new AlertTracker();
  expect([0, 59_000].flatMap((now) => tracker.step(alerts('closed'), new Map(), now))).toEqual([]);
  expect(tracker.step(alerts('closed'), new Map(), 60_000)).toMatchObject([
    { alert: { key: 'task.waiting/v', message: 'task v waits for a machine; see task-org why v' } },
  ]);
});

it('reports a backup that stays stale while its task runs', () => {
  expect(taskAlerts(task('running'), 60_000, 181_000)).toEqual([]);
  expect(taskAlerts(task('finished'), 60_000, 182_000)).toEqual([]);
  const stale = taskAlerts(task('running'), 60_000, 182_000);
  const tracker = new AlertTracker();
  expect(tracker.step(stale, new Map(), 0)).toEqual([]);
  expect(tracker.step(stale, new Map(), 30_000)).toMatchObject([{ alert: { key: 'backup.stale/db' } }]);
});

it('sends the message that holds when an alert fires', () => {
  const short = (problem: string) => [capacityAlert({ node: 'n1', problem, remedy: 'add one' } as never)];
  const tracker = new AlertTracker();
  expect(tracker.step(short('1 GiB'), new Map(), 0)).toEqual([]);
  expect(tracker.step(short('2 GiB'), new Map(), 300_000)).toMatchObject([{ alert: { message: '2 GiB; add one' } }]);
});

it('keeps the alert of a shortfall open while its machine is lost', () => {
  const open = ['n1', 'n2'].map((node) => capacityAlert({ node, problem: '', remedy: '' } as never));
  expect(shortfallsOfLost(open, machineAlerts({ name: 'n2', status: 'dead' }))).toEqual([open[1]]);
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

const ofVolume = (options: Parameters<typeof replicatedCluster>[0]) =>
  replicationAlerts(replicatedCluster(options).taskView());

it('reports a volume that stays degraded, and resolves that only once it is in sync', () => {
  const degraded = ofVolume({ inSync: [N1], dead: [N2, N3] });
  const tracker = new AlertTracker();
  expect([0, 59_000].flatMap((now) => tracker.step(degraded, new Map(), now))).toEqual([]);
  const message = 'volume db.0: 1 of 2 copies are in sync; no spare machine can hold a copy';
  expect(tracker.step(degraded, new Map(), 60_000)).toMatchObject([{ status: 'firing', alert: { message } }]);
  const open = new Map(degraded.map((alert) => [alert.key, alert]));
  const catchingUp = ofVolume({ inSync: [N1], status: { copies: [copyStatus(N2)] } });
  expect([70_000, 200_000].flatMap((now) => tracker.step(catchingUp, open, now))).toEqual([]);
  expect([210_000, 240_000].flatMap((now) => tracker.step(ofVolume({}), open, now))).toMatchObject([
    { status: 'resolved', alert: { key: 'replication.degraded/db.0' } },
  ]);
});

it('reports differing copies and disk errors at once, and writes that keep waiting', () => {
  const alerts = ofVolume({ status: { stalledMs: 1000, differingPieces: 1, error: 'disk full' } });
  const tracker = new AlertTracker();
  const dueAt = (now: number) => tracker.step(alerts, new Map(), now).map(({ alert }) => alert.type);
  expect(dueAt(0)).toEqual(['replication.error', 'replication.mismatch']);
  expect(dueAt(10_000)).toContain('replication.stalled');
  expect(ofVolume({ inSync: null })).toEqual([]);
});

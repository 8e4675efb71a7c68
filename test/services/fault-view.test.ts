import { expect, test } from 'vitest';
import { faultAlerts } from '#features/monitoring/alerts/conditions.ts';
import { monoMs, taskId } from '#model/ids.ts';
import type { MachineFault } from '#model/machine-faults.ts';
import type { TaskRecord } from '#model/records.ts';
import { delayFaults } from '#services/api/fault-view.ts';
import { FeatureViews } from '#services/api/feature-views.ts';
import { createMetrics } from '#services/api/metrics.ts';
import { look, viewNode, viewTask } from '#services/api/views.ts';
import { A, B } from '#test/core/lease/fixtures.ts';
import { harness } from '#test/core/master/harness.ts';

const DISK: MachineFault = { kind: 'disk-full', affects: ['storage'], cause: 'its disk is full', remedy: 'free space' };

/** A task that runs on B, as A sees it. */
function seenWith(fault: MachineFault) {
  const h = harness([A, B]);
  h.fact(A, { runtimes: [] });
  h.submit();
  h.settle();
  h.replica(B, 0, 1, {});
  h.fact(B, { faults: [fault] });
  const peer = {
    self: A,
    state: () => h.state,
    facts: () => h.facts,
    members: () => h.members,
    factsAt: () => 0,
    leader: () => A,
    pending: () => h.pending,
    consensus: () => h.contextAt(0).consensus,
  } as never;
  const transport = { misconduct: () => [], counters: () => ({}) };
  const driver = { peer, persistence: { batches: 0 }, rejects: new Map() };
  return {
    h,
    delays: () => delayFaults(peer, B),
    node: () => viewNode(peer, B, monoMs(0)),
    task: () => viewTask(look(peer, new Map()), h.state.tasks.get(taskId('t')) as TaskRecord),
    metrics: createMetrics({
      driver,
      transport,
      dataChecks: {},
      views: new FeatureViews(),
    } as never),
  };
}

test('a fault shows in the machine, its tasks, the alerts and the metrics, until the machine dies', async () => {
  const { h, node, task, metrics } = seenWith(DISK);
  const { name } = node();
  expect(node()).toMatchObject({ condition: 'its disk is full; free space', faults: [DISK] });
  expect(task()).toMatchObject({ state: 'degraded', error: `${name}: its disk is full`, slots: [{ fault: DISK }] });
  expect(faultAlerts(node())).toMatchObject([
    { type: 'machine.fault', subject: name, message: `machine ${name}: its disk is full; free space` },
  ]);
  expect(await metrics()).toContain(`taskorg_machine_fault{node="${name}",kind="disk-full"} 1`);
  h.status(B, 'dead');
  expect(faultAlerts(node())).toEqual([]);
  expect(await metrics()).not.toContain('kind="disk-full"');
  expect(await metrics()).toContain('taskorg_machines_faulty 0');
});

test.each<[string, MachineFault]>([
  ['does not affect it', { ...DISK, affects: ['service-network'] }],
  ['is over', { ...DISK, recovering: true }],
])('a task reads running if the fault %s', (_name, fault) => {
  const { node, task } = seenWith(fault);
  expect(task()).toMatchObject({ state: 'running', error: '' });
  expect(node().condition).not.toBe('ok');
});

test.each(['disk-slow', 'peer-starved'])('%s is listed for `why`, and leaves the task running', (kind) => {
  const fault = { kind, affects: [], cause: 'it is slow', remedy: 'relieve it' };
  const { delays, task } = seenWith(fault);
  expect([delays(), task().state]).toEqual([[fault], 'running']);
  expect(seenWith(DISK).delays()).toEqual([]);
});

test('each stack of a fault has an alert of its own, so that an open one hides no other', () => {
  const { node } = seenWith({ ...DISK, kind: 'original-containers', affects: [], stacks: ['house', 'site'] });
  expect(faultAlerts(node())).toMatchObject(
    ['house', 'site'].map((stack) => ({
      key: expect.stringContaining(`original-containers/${stack}`),
      message: expect.stringContaining(`${stack} runs under Docker again`),
    })),
  );
});

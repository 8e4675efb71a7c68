import { expect, test } from 'vitest';
import { recordSaved } from '#core/backup/record-saved.ts';
import { DEFAULT_POWER_CUT_WAIT_MS } from '#core/master/cold-start.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { beginReplacement, endReplacement, stopForReplacement } from '#core/state/replacements.ts';
import { PREVIOUS_RELEASE } from '#model/cluster-version.ts';
import { backupCore } from '#features/data/backup/core.ts';
import type { Command } from '#model/commands.ts';
import { clusterId, taskId, wallMs } from '#model/ids.ts';
import type { BackupPolicy, TaskSpec } from '#model/task-spec.ts';
import { A, B, C } from '../lease/fixtures.ts';
import { choose, commit, type Draft, desire, POLICY, taken } from '../state/fixtures.ts';
import { harness, nodeFacts } from './harness.ts';

type Harness = ReturnType<typeof harness>;

/** A task whose machine, C, has just died. */
function lostOnC(backup: BackupPolicy | undefined): Harness {
  const h = harness([A, B, C]);
  for (const id of [A, B]) h.fact(id, { runtimes: [] });
  h.submit({ ...(backup && { backup }), onPartition: 'stop' });
  h.settle();
  h.fact(A, { runtimes: ['process'] });
  h.status(C, 'dead');
  return h;
}

function restartWithoutC(h: Harness): Harness {
  h.lead(null);
  h.facts.delete(C);
  h.lead(3);
  h.settle();
  return h;
}

test('after a power cut a task waits for the machine with its newest data, and stays there', () => {
  const h = restartWithoutC(lostOnC(POLICY));
  expect(h.at(h.now + 60_000)).toEqual([]);
  expect(h.master.waiting().get(taskId('t'))?.reason).toContain('has its newest data');
  h.fact(C, nodeFacts(C));
  expect(h.settle()).toEqual([]);
  h.status(C, 'alive');
  expect(h.at(h.now + 1000)).toEqual([]);
  expect(h.master.waiting().size).toBe(0);
  h.status(C, 'dead');
  expect(h.settle()).toContain('close t.0 g2');
});

test('during an upgrade it waits for a machine that is installed hours after the others', () => {
  const h = lostOnC(POLICY);
  h.state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', version: PREVIOUS_RELEASE.records };
  restartWithoutC(h);
  expect(h.at(h.now + 8 * 3_600_000)).toEqual([]);
  expect(h.master.waiting().get(taskId('t'))?.reason).toContain('has its newest data');
  expect(h.at(h.now + 17 * 3_600_000)).toContain('close t.0 g2');
});

test('after a shutdown it waits until its machine takes tasks again', () => {
  const h = lostOnC(POLICY);
  const announce = (maintenance: 'shutdown' | null) =>
    h.apply([{ type: 'peer.update', by: C, at: wallMs(h.now), nodeId: C, patch: { maintenance } }]);
  h.fact(A, { runtimes: [] });
  announce('shutdown');
  expect([...h.settle(), ...h.at(h.now + 5000)]).toEqual(['close t.0 g2']);
  h.fact(A, { runtimes: ['process'] });
  restartWithoutC(h);
  expect(h.at(h.now + 10_000)).toEqual([]);
  h.fact(C, nodeFacts(C));
  h.status(C, 'alive');
  expect([...h.settle(), ...h.at(h.now + 5000)]).toEqual([]);
  announce(null);
  expect([...h.settle(), ...h.at(h.now + 5000)]).toEqual(['assign t.0 g3 C']);
});

test('it also waits when its machine lost power a moment before the others', () => {
  const h = lostOnC(POLICY);
  h.fact(A, { runtimes: [] });
  h.lead(2);
  expect([...h.settle(), ...h.at(h.now + 5000)]).toEqual(['close t.0 g2']);
  h.fact(A, { runtimes: ['process'] });
  restartWithoutC(h);
  h.status(C, 'alive');
  expect(h.at(h.now + 30_000)).toEqual([]);
  h.fact(C, nodeFacts(C));
  expect([...h.settle(), ...h.at(h.now + 10_000)]).toEqual(['assign t.0 g3 C']);
});

test.each([
  [DEFAULT_POWER_CUT_WAIT_MS, POLICY],
  [30_000, { ...POLICY, powerCutWaitMs: 30_000 }],
])('it fails over after %i ms', (waitMs, policy) => {
  const h = restartWithoutC(lostOnC(policy));
  expect(h.at(h.now + waitMs - 1)).toEqual([]);
  expect([...h.at(h.now + 1), ...h.at(h.now + 10_000)]).toEqual(['close t.0 g2', 'assign t.0 g3 A']);
});

test.each([undefined, { ...POLICY, powerCutWaitMs: 0 }])('it does not wait with backup %j', (policy) => {
  const h = restartWithoutC(lostOnC(policy));
  h.at(h.now + 5000);
  expect(h.where()).toMatch(/^assigned A/);
});

test('a new leader does not wait after an ordinary failure', () => {
  const h = lostOnC(POLICY);
  h.lead(2);
  expect([...h.settle(), ...h.at(h.now + 5000)]).toEqual(['close t.0 g2', 'assign t.0 g3 A']);
});

/** The task runs on C, and A could take it. */
function runningOnC(spec: Partial<TaskSpec>) {
  const h = harness([A, B, C]);
  Object.assign(h.state, { catalog: createCatalog([backupCore]) });
  h.state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', version: 11 };
  for (const id of [A, B]) h.fact(id, { runtimes: [] });
  h.submit({ onPartition: 'stop', ...spec });
  h.settle();
  h.fact(A, { runtimes: ['process'] });
  return h;
}

const VOLUMES = [{ name: 'data', path: '/data', readOnly: false }];

test.each([
  ['an unconfirmed final backup', { backup: POLICY }, false, 'C'],
  ['a confirmed final backup', { backup: POLICY }, true, 'A'],
  ['volumes without a backup', { volumes: VOLUMES }, false, 'C'],
  ['no data', {}, false, 'A'],
] as const)(
  'with onNodeLoss: wait and %s, a stopped task whose machine is dead starts',
  (_, spec, isSaved, machine) => {
    const h = runningOnC({ ...spec, onNodeLoss: 'wait' });
    const [meta, id] = [{ by: C, at: wallMs(h.now) }, taskId('t')];
    const generation = h.state.tasks.get(id)?.slots[0]?.generation ?? { epoch: 0, g: 0 };
    h.apply([{ type: 'task.desire', ...meta, taskId: id, desired: 'stopped', restart: false }]);
    if (isSaved) h.apply([recordSaved.create(meta, { taskId: id, slot: 0, generation })]);
    h.status(C, 'dead');
    h.apply([{ type: 'task.desire', ...meta, taskId: id, desired: 'running', restart: false }]);
    const whileDead = [...h.settle(), ...h.at(h.now + 600_000)];
    h.status(C, 'alive');
    expect([...whileDead, ...h.settle(), ...h.at(h.now + 10_000)]).toEqual([
      `assign t.0 g${generation.g + 1} ${machine}`,
    ]);
  },
);

test('a restore lets a task with onNodeLoss: wait start without its dead machine', () => {
  const h = runningOnC({ backup: POLICY, onNodeLoss: 'wait' });
  const generation = h.state.tasks.get(taskId('t'))?.slots[0]?.generation ?? { epoch: 0, g: 0 };
  const apply = (draft: Draft) => h.apply([{ ...draft, by: C, at: wallMs(h.now) } as Command]);
  expect(apply(commit('t', 0, taken(1, generation.g, 1, { generation, source: C, holders: [A] })))).toEqual([true]);
  apply(desire('t', 'stopped'));
  h.status(C, 'dead');
  apply(desire('t', 'running'));
  expect([...h.settle(), ...h.at(h.now + 600_000)]).toEqual([]);
  for (const draft of [desire('t', 'stopped'), choose('t', 0, 1), desire('t', 'running')]) apply(draft);
  expect([...h.settle(), ...h.at(h.now + 10_000)]).toEqual([`assign t.0 g${generation.g + 1} A`]);
});

/** A restore has stopped the task, and is cancelled while C has this status. */
function cancelledRestore(onNodeLoss: 'wait' | 'reschedule', status: 'dead' | 'agent-down') {
  const h = runningOnC({ backup: POLICY, onNodeLoss });
  const [meta, id, tasks] = [{ by: C, at: wallMs(h.now) }, 'a'.repeat(32), [taskId('t')]];
  h.apply([beginReplacement.create(meta, { id, what: 'restore', tasks, keepStopped: [] })]);
  h.apply([stopForReplacement.create(meta, { id, tasks })]);
  h.status(C, status);
  h.apply([endReplacement.create(meta, { id })]);
  return h;
}

test.each([
  ['wait', 'C'],
  ['reschedule', 'A'],
] as const)('with onNodeLoss: %s, a task whose machine dies during a restore goes on at %s', (onNodeLoss, machine) => {
  const h = cancelledRestore(onNodeLoss, 'dead');
  const whileDead = [...h.settle(), ...h.at(h.now + 600_000)];
  h.status(C, 'alive');
  expect([...whileDead, ...h.settle(), ...h.at(h.now + 10_000)]).toEqual([`assign t.0 g3 ${machine}`]);
});

test.each([
  ['reschedule', 8_000, 'C'],
  ['reschedule', 60_000, 'A'],
  ['wait', 60_000, 'C'],
] as const)(
  'with onNodeLoss: %s and a returned agent whose runtime is up after %i ms, it goes on at %s',
  (onNodeLoss, ms, machine) => {
    const h = cancelledRestore(onNodeLoss, 'agent-down');
    h.settle();
    h.status(C, 'alive');
    h.fact(C, { runtimes: [] });
    const whileStarting = [...h.settle(), ...h.at(h.now + ms), ...h.at(h.now + 1000)];
    h.fact(C, { runtimes: ['process'] });
    expect([...whileStarting, ...h.settle(), ...h.at(h.now + 10_000)]).toEqual([`assign t.0 g3 ${machine}`]);
  },
);

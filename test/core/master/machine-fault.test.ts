import { expect, test } from 'vitest';
import { clusterId, taskId, wallMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nodeCondition } from '#services/api/node-condition.ts';
import { A, B, C } from '../lease/fixtures.ts';
import { POLICY } from '../state/fixtures.ts';
import { harness } from './harness.ts';

/** A task that runs on C, as generation 2 if it has data. B is the only other machine that could run it. */
function runningOnC(spec: Partial<TaskSpec>) {
  const version = 14;
  const h = harness([A, B, C]);
  h.state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', version };
  for (const id of [A, B, C]) h.fact(id, { wireVersion: version, runtimes: id === C ? ['process'] : [] });
  h.submit(spec);
  h.settle();
  h.fact(B, { runtimes: ['process'] });
  h.replica(C, 0, 2, {});
  const key = { taskId: taskId('t'), slot: 0, generation: { epoch: 0, g: 2 } };
  return Object.assign(h, {
    engineDownFor(ms: number): string[] {
      h.fact(C, { runtimes: [] });
      return [...h.settle(), ...h.at(h.now + ms)];
    },
    handOver: () => h.apply([{ type: 'slot.release', by: C, at: wallMs(h.now), ...key, reason: 'saved' }]),
  });
}

test('short restarts of the engine move nothing, and do not add up', () => {
  const h = runningOnC({});
  expect(h.engineDownFor(9000)).toEqual([]);
  h.fact(C, { runtimes: ['process'] });
  expect(h.settle()).toEqual([]);
  expect(h.engineDownFor(9000)).toEqual([]);
  expect(h.at(h.now + 1000)).toEqual(['close t.0 g1', 'assign t.0 g2 B']);
});

test('a task with data leaves a dead engine after its hand-over', () => {
  const h = runningOnC({ backup: POLICY });
  expect(h.engineDownFor(10_000)).toEqual(['close t.0 g2']);
  h.fact(C, { copies: [] });
  expect(h.at(h.now + 60_000)).toEqual([]);
  h.handOver();
  expect(h.settle()).toEqual(['assign t.0 g3 B']);
});

test('a hand-over that never comes does not keep it down for good', () => {
  const h = runningOnC({ backup: POLICY });
  h.fact(C, { copies: [] });
  h.engineDownFor(10_000);
  expect(h.at(h.now + 200_000)).toEqual(['assign t.0 g3 B']);
});

test('a machine that cannot start a task shows it, and hands its data over', () => {
  const h = runningOnC({ backup: POLICY });
  expect(nodeCondition(h.facts.get(C), 'alive')).toBe('ok');
  const cause = { kind: 'port-in-use' as const, ports: ['80'] };
  h.replica(C, 0, 2, { state: 'failed', startedAt: null, error: 'port 80 is in use', cause });
  expect(nodeCondition(h.facts.get(C), 'alive')).toBe('cannot start 1 replica: port 80 is in use');
  expect(h.settle()).toEqual(['close t.0 g2']);
  h.handOver();
  expect(h.settle()).toEqual(['assign t.0 g3 B']);
});

test('a container that outlives its engine is left alone until another machine can take it', () => {
  const h = runningOnC({ backup: POLICY });
  h.fact(B, { runtimes: [] });
  expect(h.engineDownFor(60_000)).toEqual([]);
  h.fact(B, { runtimes: ['process'] });
  expect(h.at(h.now + 1000)).toEqual(['close t.0 g2']);
});

test.each<[string, Partial<TaskSpec>]>([
  ['onNodeLoss: wait', { onNodeLoss: 'wait' }],
  ['volumes have no backup', { volumes: [{ name: 'd', path: '/data', readOnly: false }] }],
])('a task stays and says why: %s', (reason, spec) => {
  const h = runningOnC(spec);
  expect(h.engineDownFor(60_000)).toEqual([]);
  expect(h.master.waiting().get(taskId('t'))?.reason).toContain(reason);
});

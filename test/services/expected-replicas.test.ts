import { expect, test } from 'vitest';
import type { MemberStatus } from '../../src/core/membership/types.ts';
import type { PeerNotice } from '../../src/core/peer/types.ts';
import { formatReplicaId } from '../../src/core/reconcile/replica-id.ts';
import { monoMs, type NodeId, nodeId, taskId, wallMs } from '../../src/model/ids.ts';
import type { TaskSpec } from '../../src/model/task-spec.ts';
import { DISTRUST_MS, EXPECTED_MS, expectReplicas, MAX_EXPECTED } from '../../src/services/expected-replicas.ts';
import { nodeFacts } from '../core/master/harness.ts';
import { admit, assign, close, type Draft, init, remove, story, submit, update } from '../core/state/fixtures.ts';

const NODES = ['n1', 'n2', 'n3'].map(nodeId);
const SPEC: Partial<TaskSpec> = { runtime: 'process', onPartition: 'stop' };
const moveTo = (node: string): Draft => ({ type: 'slot.move', taskId: taskId('db'), slot: 0, to: nodeId(node) });

/** The task `db` runs on n1. n2 wins every tie against n3. */
function machine(self: string, spec: Partial<TaskSpec> = {}) {
  const records = story(init, admit('n2'), admit('n3'), submit('db', { ...SPEC, ...spec }));
  for (let slot = 0; slot < (spec.replicas ?? 1); slot++) records.run(assign('db', slot, 1, 'n1'));
  const facts = new Map(NODES.map((id) => [id, nodeFacts(id)]));
  const statuses = new Map<NodeId, MemberStatus>();
  const told: { id: string; signal: AbortSignal }[] = [];
  const timers: { at: number; call: (lateMs: number) => void }[] = [];
  let now = 0;
  const statusOf = (id: NodeId): MemberStatus => statuses.get(id) ?? 'alive';
  const notify = expectReplicas({
    self: nodeId(self),
    clock: {
      mono: () => monoMs(now),
      at: (at, call) => {
        timers.push({ at, call });
        return () => {};
      },
    },
    view: () => ({
      state: records.state,
      facts,
      wall: wallMs(0),
      isAlive: (id) => statusOf(id) === 'alive',
      condition: () => ({ kind: 'ok' }),
    }),
    statusOf,
    onExpected: (replica, signal) => told.push({ id: formatReplicaId(replica), signal }),
  });
  return {
    told,
    prepared: () => told.filter(({ signal }) => !signal.aborted).map(({ id }) => id),
    n1Is: (status: MemberStatus): void => {
      statuses.set(nodeId('n1'), status);
      notify({ type: 'member', change: { id: nodeId('n1'), to: status } } as PeerNotice);
    },
    apply: (...drafts: Draft[]): void => {
      for (const draft of drafts) expect(records.run(draft).result.ok).toBe(true);
      notify({ type: 'tasks-changed', tasks: [taskId('db')] });
    },
    pass: (ms: number): void => {
      now += ms;
      for (const { at, call } of timers) if (at <= now) call(0);
    },
  };
}
const NEXT = formatReplicaId({ taskId: taskId('db'), slot: 0, generation: { epoch: 1, g: 2 }, specVersion: 1 });

test('only the probable successor prepares, once, from the suspicion until a time limit', () => {
  const [n2, n3] = [machine('n2'), machine('n3')];
  for (const one of [n2, n3]) {
    one.n1Is('suspect');
    one.n1Is('dead');
    one.apply(close('db', 0, 1));
    one.apply(assign('db', 0, 2, 'n2'));
  }
  expect([n2.prepared(), n3.told]).toEqual([[NEXT], []]);
  n2.pass(EXPECTED_MS);
  expect(n2.prepared()).toEqual([]);
});

test.each([
  ['another machine is chosen', [close('db', 0, 1), assign('db', 0, 2, 'n3')]],
  ['the task changes', [update('db', { ...SPEC, env: { A: 'b' } })]],
  ['the task is removed', [remove('db')]],
])('a preparation is withdrawn when %s', (_, drafts) => {
  const n2 = machine('n2');
  n2.n1Is('dead');
  expect(n2.prepared()).toEqual([NEXT]);
  n2.apply(...drafts);
  expect(n2.prepared()).not.toContain(NEXT);
});

test('after a false suspicion, only a death starts a preparation for a while', () => {
  const n2 = machine('n2');
  for (const status of ['suspect', 'alive', 'suspect'] as const) n2.n1Is(status);
  expect([n2.told.length, n2.prepared()]).toEqual([1, []]);
  n2.n1Is('dead');
  expect(n2.prepared()).toEqual([NEXT]);
  n2.n1Is('alive');
  n2.pass(DISTRUST_MS);
  n2.n1Is('suspect');
  expect(n2.prepared()).toEqual([NEXT]);
});

test('the target of a move prepares until the move is cancelled', () => {
  const n3 = machine('n3');
  n3.apply(moveTo('n3'));
  expect(n3.prepared()).toEqual([NEXT]);
  n3.apply(moveTo('n1'));
  expect(n3.prepared()).toEqual([]);
});

test('a machine prepares only a few replicas, and none that waits for its own machine', () => {
  const [many, waiting] = [machine('n2', { replicas: 20 }), machine('n2', { onNodeLoss: 'wait' })];
  for (const one of [many, waiting]) one.n1Is('dead');
  expect([many.told.length, waiting.told.length]).toEqual([MAX_EXPECTED, 0]);
});

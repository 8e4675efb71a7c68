import { expect, test } from 'vitest';
import { jobs, submitJob } from '#features/compute/jobs/core.ts';
import { startJob, versionOf } from '#features/compute/jobs/core/commands.ts';
import type { JobRecord } from '#features/compute/jobs/model.ts';
import { CHAIN_LABEL } from '#features/compute/chains/model.ts';
import { type NodeId, taskId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { parsed } from '#test/features/compute/jobs/bed.ts';
import { A, B, C } from '../lease/fixtures.ts';
import { desire, POLICY, remove } from '../state/fixtures.ts';
import { GIB, preemptionBed } from './preemption-bed.ts';

type Bed = ReturnType<typeof preemptionBed>;
const VOLUMES = [{ name: 'data', path: '/data', readOnly: false }];
const DATA: Partial<TaskSpec> = { volumes: VOLUMES, backup: POLICY, onPartition: 'stop' };

/** Who is evicted from these tasks for one more. */
function victims(running: Record<string, [NodeId, Partial<TaskSpec>]>, wanted: Partial<TaskSpec>) {
  const h = preemptionBed([...new Set(Object.values(running).map(([node]) => node))], 14);
  for (const [name, [node, spec]] of Object.entries(running)) h.put(name, node, spec);
  h.submit({ priority: 10, ...wanted }, 'db');
  h.settle();
  return Object.keys(running).filter((name) => h.task(name).decisions.some(({ what }) => what === 'closed'));
}

function startJobOn(h: Bed, name: string, nodes: readonly NodeId[], fields: object): () => JobRecord {
  const job = () => jobs.get(h.state, name) as JobRecord;
  const { spec } = parsed({ name, command: 'true', ...fields });
  h.run({ type: 'feature', name: submitJob.name, body: { spec, requestId: name } });
  const placements = nodes.map((node) => ({ node, capacity: { cpus: 4, memoryBytes: 8 * GIB }, cpuset: [] }));
  h.run({ type: 'feature', name: startJob.name, body: { job: versionOf(job()), strategy: 'best-fit', placements } });
  h.settle();
  expect(job().state).toBe('running');
  return job;
}

test.each([{ cpus: 3 }, { memoryBytes: 5 * GIB }, { gpus: 2 }, { gpus: 1, allGpus: true } as const])(
  'only a lower priority makes room: %o',
  (size) => {
    const at = (priority: number) => victims({ spare: [A, { ...size, priority }] }, size);
    expect([at(9), at(10), at(11)]).toEqual([['spare'], [], []]);
  },
);

test('nobody is evicted where there is room, or in vain', () => {
  expect(victims({ spare: [A, { cpus: 3 }], other: [B, { cpus: 1 }] }, { cpus: 3 })).toEqual([]);
  expect(victims({ spare: [A, { cpus: 2 }], high: [A, { cpus: 2, priority: 20 }] }, { cpus: 3 })).toEqual([]);
  expect(victims({ spare: [A, { cpus: 3 }] }, { cpus: 3, devices: ['fpga'] })).toEqual([]);
});

test('the lowest priority yields first, then the fewest, then the newest', () => {
  const low = { cpus: 2, priority: -5 };
  expect(victims({ big: [A, { cpus: 4 }], x: [B, low], y: [B, low] }, { cpus: 4 })).toEqual(['x', 'y']);
  expect(victims({ x: [A, low], y: [A, low], big: [B, { ...low, cpus: 4 }] }, { cpus: 4 })).toEqual(['big']);
  expect(victims({ big: [A, { cpus: 2 }], x: [A, { cpus: 1 }], y: [A, { cpus: 1 }] }, { cpus: 2 })).toEqual(['big']);
  expect(victims({ x: [A, low], y: [A, { cpus: 2 }] }, { cpus: 2 })).toEqual(['x']);
  expect(victims({ x: [A, low], y: [A, low] }, { cpus: 2 })).toEqual(['y']);
  expect(victims({ x: [A, { cpus: 1, priority: -5 }], y: [A, { cpus: 3 }] }, { cpus: 3 })).toEqual(['y']);
});

test.each<Partial<TaskSpec>>([
  { volumes: VOLUMES },
  { onNodeLoss: 'wait' },
  { mode: 'global' },
  { oneOff: { service: 'app' } },
  { labels: { [CHAIN_LABEL]: 'chain' } },
])('a task that could not continue elsewhere stays: %o', (spec) => {
  expect(victims({ spare: [A, { cpus: 3, ...spec }] }, { cpus: 3 })).toEqual([]);
});

test('a task yields only after its update', () => {
  const h = preemptionBed([A]);
  h.put('spare', A, { cpus: 3 });
  const updated = (status: 'updating' | 'completed') =>
    h.state.tasks.set(taskId('spare'), { ...h.task('spare'), update: { revision: 2, status, message: '' } });
  updated('updating');
  h.submit({ cpus: 3, priority: 1 }, 'db');
  expect(h.settle()).toEqual([]);
  updated('completed');
  expect(h.at(h.now + 1000)).toEqual(['assign db.0 g1 A']);
});

test('a victim waits with the reason, under a new master too, and returns with the room', () => {
  const h = preemptionBed([A, B]);
  h.put('spare', A, { cpus: 3 });
  h.put('db', B, { cpus: 3, priority: 10 });
  expect(h.whatIf(B).yields).toMatchObject([{ from: A, yieldsTo: 'db', to: null }]);
  h.status(B, 'dead');
  expect(h.settle()).toEqual(['close db.0 g1', 'assign db.0 g2 A']);
  expect(h.state.events.at(-1)?.message).toBe(
    'db goes to node-A: node-B is dead; no machine had room, so spare (priority 0) yields',
  );
  h.lead(2);
  expect(h.at(h.now + 600_000)).toEqual([]);
  expect(h.why('spare')).toBe('it yielded to db (priority 10): the only machine lacks cores (3 wanted)');
  h.status(B, 'alive');
  expect(h.at(h.now + 1000)).toEqual(['assign spare.0 g2 B']);
});

test('a victim with data goes elsewhere only after its hand-over, and may evict there in turn', () => {
  const h = preemptionBed([A, B]);
  h.put('mid', A, { cpus: 3, ...DATA });
  h.put('low', B, { cpus: 3, priority: -1 });
  h.submit({ cpus: 3, priority: 10, constraints: ['node.name==node-A'] }, 'db');
  expect([...h.settle(), ...h.at(h.now + 600_000)]).toEqual(['assign db.0 g1 A']);
  expect(h.why('mid')).toContain('node-A has not taken its last backup');
  h.stopVictims();
  h.settle();
  expect(h.on('db', 'mid', 'low')).toBe('A B -');
});

test('two slots that need room get a victim each, and no more', () => {
  const h = preemptionBed([A]);
  h.put('spare', A, { cpus: 1, replicas: 4 });
  h.submit({ cpus: 1, priority: 1, replicas: 2 }, 'db');
  const proposed = h.decide().flatMap((effect) => (effect.type === 'propose' ? effect.commands : []));
  h.master.mark({ all: true });
  expect(h.decide().filter(({ type }) => type === 'propose')).toEqual([]);
  h.apply(proposed);
  h.settle();
  expect(h.on('db', 'spare')).toBe('A,A A,A,-,-');
});

test('an eviction is refused as a whole if a victim has left or has risen in priority', () => {
  const raise = (h: Bed) =>
    h.run({ type: 'task.update', taskId: taskId('x'), spec: { ...h.task('x').spec, priority: 10 } });
  for (const change of [raise, (h: Bed) => h.run(desire('x', 'stopped')), (h: Bed) => h.run(remove('x'))]) {
    const h = preemptionBed([A]);
    for (const name of ['y', 'x']) h.put(name, A, { cpus: 2 });
    h.submit({ cpus: 4, priority: 10 }, 'db');
    const proposed = h.decide().flatMap((effect) => (effect.type === 'propose' ? effect.commands : []));
    change(h);
    expect(h.apply(proposed)).toEqual([false]);
    expect(h.on('db', 'y')).toBe('- A');
  }
});

test('a drain evicts; a migration and a failed start do not', () => {
  const after = (cause: (h: Bed) => void): string => {
    const h = preemptionBed([A, B]);
    h.put('spare', A, { cpus: 3 });
    h.put('db', B, { cpus: 3, priority: 10, onPartition: 'stop' });
    cause(h);
    for (let i = 0; i < 3; i++) h.at(h.now + 40_000);
    return h.on('db', 'spare');
  };
  expect(after((h) => h.run({ type: 'peer.update', nodeId: B, patch: { availability: 'drain' } }))).toBe('A -');
  expect(after((h) => h.run({ type: 'slot.move', taskId: taskId('db'), slot: 0, to: A }))).toBe('B A');
  expect(after((h) => h.replica(B, 0, 1, { state: 'failed', startedAt: null }, 'db'))).toBe('B A');
});

test('a group yields and evicts as a whole, with its highest priority', () => {
  const owner = { onPartition: 'stop', priority: -5 } as const;
  const member = (priority: number) => ({ group: 'owner', onPartition: 'stop', cpus: 2, priority }) as const;
  const group = (priority: number): Parameters<typeof victims>[0] => ({
    owner: [A, owner],
    x: [A, member(-5)],
    y: [A, member(priority)],
  });
  expect(victims(group(0), { cpus: 2 })).toEqual(['owner', 'x', 'y']);
  expect(victims(group(10), { cpus: 2 })).toEqual([]);

  const h = preemptionBed([A]);
  h.put('spare', A, { cpus: 2 });
  h.submit(owner, 'owner');
  h.submit(member(-5), 'x');
  h.submit(member(1), 'y');
  h.settle();
  expect(h.on('owner', 'x', 'y', 'spare')).toBe('A A A -');
  expect(h.task('spare').slots[0]?.generation.g).toBe(1);
});

test('jobs yield before any service, lowest first, and are queued again without using a retry', () => {
  const h = preemptionBed([A, B]);
  h.put('spare', A, { cpus: 1, priority: -1000 });
  const tasks = ['a', 'b'].map((name) => ({ name, cpus: 1.5 }));
  const pair = startJobOn(h, 'pair', [A, B], { tasks, priority: 5, lossRetries: 0 });
  const urgent = startJobOn(h, 'urgent', [A], { cpus: 1.5, priority: 1000 });
  expect(h.whatIf(B).losses).toMatchObject([{ reason: expect.stringContaining('its job is queued again') }]);
  h.submit({ cpus: 1, priority: -999, constraints: ['node.name==node-A'] }, 'db');
  h.settle();
  expect(h.on('db', 'spare')).toBe('A A');
  expect(urgent().state).toBe('running');
  expect(pair()).toMatchObject({ state: 'queued', failures: 0, losses: 0, reason: 'it yielded to db (priority -999)' });
  expect(h.state.assignments.has(B)).toBe(false);
  expect(h.state.events.at(-1)?.message).toContain('pair_a (batch job) yields');
});

test('a job with data keeps its attempt through the hand-over, and evicts nobody', () => {
  const h = preemptionBed([A]);
  const job = startJobOn(h, 'sum', [A], { cpus: 2.5, volumes: ['data:/data'], backup: '10s', priority: 1000 });
  const [{ id }] = job().runs as [JobRecord['runs'][number]];
  h.submit({ cpus: 3, priority: -1000 }, 'db');
  h.settle();
  expect(h.task(id).slots[0]?.state).toMatchObject({ kind: 'closed', move: { to: null } });
  h.stopVictims();
  expect(h.at(h.now + 60_000)).toEqual([]);
  h.run(remove('db'));
  h.at(h.now + 1000);
  expect(h.on(id)).toBe('A');
  expect(job()).toMatchObject({ state: 'running', attempt: 1, failures: 0, losses: 0 });
});

test('a caretaker evicts nobody, so what-if shows no victim without a majority', () => {
  const h = preemptionBed([A, B, C]);
  for (const node of [B, C]) h.put(`spare${node}`, node, { cpus: 3 });
  h.put('db', A, { cpus: 3, priority: 10 });
  expect(h.whatIf(A)).toMatchObject({ hasMajority: false, yields: [], losses: [{ to: null }] });
});

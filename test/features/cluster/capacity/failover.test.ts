import { describe, expect, test } from 'vitest';
import { prepareSuccessors } from '#core/master/successors.ts';
import { relieveMemory } from '#features/cluster/capacity/core/commands.ts';
import { planRelief } from '#features/cluster/capacity/core/out-of-memory.ts';
import { warnOfAdditions } from '#features/cluster/capacity/core/shortfall.ts';
import { type NodeId, taskId } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';
import { POLICY } from '#test/core/state/fixtures.ts';
import { A, B, C, capacityBed, D, MIB } from './bed.ts';

type Bed = ReturnType<typeof capacityBed>;
const SIX = ['p1', 'p2', 'p3', 'p4', 'p5', 'p6'];

function lose(h: Bed, node: NodeId): void {
  h.settle();
  h.status(node, 'dead');
  h.rest();
}

describe('copies', () => {
  test('go to the machine with room from the start', () => {
    const h = capacityBed({ A: 600, B: 5000, C: 5000 });
    for (const name of SIX) h.add(name, C, 640, { copyOn: [] });
    h.moveCopies(C, 6);
    expect([h.copiesOf(...SIX), h.report().shortfalls]).toEqual(['B B B B B B', []]);
  });

  test('move one at a time when needs grow, and only as many as must', () => {
    const h = capacityBed({ A: 700, B: 5000, C: 5000 });
    for (const name of SIX) h.add(name, C, 100, { copyOn: [A] });
    expect(h.moveCopies(C, 20)).toEqual([]);
    for (const name of SIX) h.measure(name, 300);
    expect(h.report().shortfalls).toMatchObject([
      {
        node: 'node-C',
        waiting: ['p3', 'p4', 'p5', 'p6'],
        awaitedCopies: ['node-B'],
        remedy: expect.stringMatching(/^wait until/),
      },
    ]);
    expect(h.moveCopies(C, 100)).toEqual([['p3 to B'], ['p4 to B'], ['p5 to B'], ['p6 to B']]);
    expect(h.report().shortfalls).toEqual([]);
  });

  test('stay while no machine has room, and move when a better one takes tasks', () => {
    const h = capacityBed({ A: 600, B: 5000, C: 5000 });
    h.run({ type: 'peer.update', nodeId: B, patch: { availability: 'drain' } });
    h.add('p1', C, 640, { copyOn: [A] });
    expect(h.moveCopies(C, 20)).toEqual([]);
    h.run({ type: 'peer.update', nodeId: B, patch: { availability: 'active' } });
    expect(h.moveCopies(C, 20)).toEqual([['p1 to B']]);
  });

  test('do not follow room that comes and goes', () => {
    const h = capacityBed({ A: 600, B: 5000, C: 5000 });
    h.add('p1', C, 640, { copyOn: [A] });
    const moves = [1, 2, 3, 4, 5, 6].flatMap((turn) => {
      h.setRoom(A, turn % 2 ? 600 : 5000);
      h.setRoom(B, turn % 2 ? 5000 : 600);
      return h.moveCopies(C, 12);
    });
    expect(moves).toEqual([['p1 to B']]);
  });

  test('stay on a machine that restarts', () => {
    const h = capacityBed({ A: 600, B: 5000, C: 5000, D: 5000 });
    h.add('p1', C, 640, { copyOn: [B] });
    h.run({ type: 'peer.update', nodeId: B, patch: { maintenance: 'restart' } });
    expect(h.moveCopies(C, 2)).toEqual([]);
    h.status(B, 'agent-down');
    expect(h.moveCopies(C, 4)).toEqual([]);
  });

  test('stay where there is no room if another copy has it', () => {
    const h = capacityBed({ A: 600, B: 5000, C: 5000, D: 5000 });
    h.add('p1', C, 640, { copyOn: [A, B], replication: { copies: 3, minCopies: 1 } });
    expect(h.moveCopies(C, 20)).toEqual([]);
  });

  test('give the only room to the highest priority', () => {
    const h = capacityBed({ A: 100, B: 700, C: 5000 });
    h.add('low', C, 640, { copyOn: [B] });
    h.add('high', C, 600, { copyOn: [A], priority: 5 });
    h.moveCopies(C, 20);
    lose(h, C);
    expect(h.on('high', 'low')).toBe('B -');
  });

  test('leave the large machine to a large task without data', () => {
    const h = capacityBed({ A: 600, B: 2000, C: 5000 });
    h.add('db', C, 500, { copyOn: [B] });
    h.add('search', C, 1900);
    expect(h.moveCopies(C, 20)).toEqual([['db to A']]);
    expect(h.report().shortfalls).toEqual([]);
  });

  test('go where there are cores to spare, and not where the task could not run', () => {
    const h = capacityBed({ A: 5000, B: 5000, C: 5000, D: 9000 });
    h.setRoom(A, 5000, { cpus: 0.5 });
    h.add('p1', C, 100, { copyOn: [A], constraints: ['node.name!=node-D'] });
    h.measure('p1', 100, { cpus: 2 });
    expect(h.report().shortfalls[0]?.problem).toBe(
      'if node-C is lost, 1.5 cores would be missing: node-A would be overloaded',
    );
    expect(h.moveCopies(C, 20)).toEqual([['p1 to B']]);
  });

  test('of backups are planned together with those of replicated volumes', () => {
    const h = capacityBed({ A: 700, B: 700, C: 5000 });
    h.add('db', C, 640, { copyOn: [A] });
    h.add('files', C, 600, { backup: POLICY });
    const plan = prepareSuccessors(h.view(), C)();
    expect([plan.successorOf('files.0'), plan.hasRoom('files.0', A)]).toEqual([B, false]);
  });
});

describe('a failover', () => {
  test('leaves a machine to the task whose only copy is there', () => {
    const h = capacityBed({ A: 1000, B: 700, C: 5000 });
    h.add('resident', B, 50);
    h.add('web', C, 600);
    h.add('db', C, 900, { copyOn: [A] });
    lose(h, C);
    expect(h.on('web', 'db')).toBe('B A');
  });

  test('counts a group as a whole', () => {
    const h = capacityBed({ A: 700, B: 5000, C: 5000 });
    h.add('resident', B, 1000);
    h.add('owner', C, 0, { onPartition: 'stop' });
    for (const name of ['one', 'two']) h.add(name, C, 0, { group: 'owner', onPartition: 'stop' });
    for (const name of ['one', 'two']) h.measure(name, 400, { usualBytes: 100 * MIB });
    lose(h, C);
    expect(h.on('owner', 'one', 'two')).toBe('B B B');
  });

  test('runs the highest priorities on small survivors, as status and what-if said', () => {
    const h = capacityBed({ A: 700, B: 700, C: 5000 });
    h.add('resident', A, 300, { priority: -1 });
    for (const [i, name] of SIX.entries()) h.add(name, C, 600, { copyOn: [], priority: i > 3 ? 10 : 0 });
    h.moveCopies(C, 30);
    expect(h.report().shortfalls).toMatchObject([
      {
        problem:
          'if node-C is lost, 2.64 GiB of memory would be missing: p1, p2, p3, p4 would wait, and resident would be evicted',
        remedy: expect.stringContaining('add a machine with 2.64 GiB of memory free'),
      },
    ]);
    const planned = h.whatIf(C).losses.map(({ to }) => to ?? '-');
    lose(h, C);
    expect([h.on(...SIX), h.on('resident')]).toEqual([planned.join(' '), '-']);
    expect(h.on(...SIX)).toMatch(/^- - - - (A B|B A)$/);
    expect(h.why('resident')).toMatch(
      /^it yielded to p[56] \(priority 10\): .*too little memory left \(the task uses 300 MiB\)/,
    );
    expect(h.why('p1')).toContain('too little memory left (the task uses 600 MiB)');

    h.setRoom(C, 100);
    h.status(C, 'alive');
    h.rest();
    expect(h.on('p1', 'p2', 'p3', 'p4')).toBe('C C C C');
  });

  test.each([
    ['only its peak is too large', { usualBytes: 300 * MIB }, {}, {}],
    ['swap makes up for it', {}, { swapBytes: 300 * MIB }, {}],
    ['it has a smaller reservation', {}, {}, { reservations: { cpus: 0, memoryBytes: 100 * MIB } }],
  ])('starts a task if %s', (_, need, room, spec) => {
    const h = capacityBed({ A: 0, B: 5000 });
    h.setRoom(A, 500, room);
    h.add('app', B, 0, spec);
    h.measure('app', 700, need);
    lose(h, B);
    expect(h.on('app')).toBe('A');
  });
});

describe('a measured need refuses nothing', () => {
  test.each(['migrate', 'drain', 'start'])('that an operator orders: %s', (order) => {
    const h = capacityBed({ A: 100, B: 5000 });
    h.add('app', B, 700);
    if (order === 'migrate') h.run({ type: 'slot.move', taskId: taskId('app'), slot: 0, to: A });
    if (order === 'drain') h.run({ type: 'peer.update', nodeId: B, patch: { availability: 'drain' } });
    if (order === 'start') {
      lose(h, B);
      expect(h.why('app')).toContain('too little memory left');
      for (const desired of ['stopped', 'running'] as const)
        h.run({ type: 'task.desire', taskId: taskId('app'), desired, restart: false });
    }
    h.rest();
    expect(h.on('app')).toBe('A');
    expect(h.task('app').decisions.at(-1)?.reason).toContain('it may lack 600 MiB of memory there');
  });

  test('and a new task avoids a machine that is full', () => {
    const h = capacityBed({ A: 500, B: 5000 });
    h.add('large', A, 600);
    for (const name of SIX) h.add(name, B, 10);
    h.submit({}, 'new');
    h.settle();
    expect(h.on('new')).toBe('B');
  });
});

describe('a task that its machine keeps killing', () => {
  function relieve(h: Bed, isUseless = false) {
    h.settle();
    const task = h.task('app');
    const relief = planRelief(h.view(), B, { task, slot: task.slots[0] as SlotRecord }, isUseless);
    if (relief) expect(h.apply([relieveMemory.create(h.meta(B), relief)])).toEqual([true]);
    h.rest();
    return relief?.remedy.kind;
  }
  const history = (h: Bed, name: string) =>
    h
      .task(name)
      .decisions.map(({ reason }) => reason)
      .join('\n');

  test('moves to one with room, after a copy was made there', () => {
    const h = capacityBed({ A: 100, B: 700, C: 5000 });
    h.add('low', B, 200, { priority: -1 });
    h.add('app', B, 600, { copyOn: [A] });
    expect([relieve(h), h.on('app', 'low')]).toEqual(['move', 'B B']);
    expect(h.moveCopies(B, 3)).toEqual([['app to C']]);
    h.master.mark({ all: true });
    h.renewLeases(B);
    const { generation } = h.task('app').slots[0] as SlotRecord;
    expect(h.settle()).toEqual([`close app.0 g${generation.g}`]);
    expect(
      h.apply([
        {
          type: 'slot.release',
          ...h.meta(B),
          taskId: taskId('app'),
          slot: 0,
          generation,
          reason: '',
        },
      ]),
    ).toEqual([true]);
    h.rest();
    expect(h.on('app', 'low')).toBe('C B');
    expect(history(h, 'app')).toContain('node-B keeps killing it for lack of memory');
  });

  test('moves to the machine with the most room, since nobody knows how much it wanted', () => {
    const h = capacityBed({ A: 700, B: 500, C: 5000 });
    h.add('resident', C, 2000);
    h.add('app', B, 600);
    expect([relieve(h), h.on('app')]).toEqual(['move', 'C']);
  });

  test.each([{}, { onNodeLoss: 'wait' as const }])('evicts lower priorities if there is none: %j', (spec) => {
    const h = capacityBed({ A: 100, B: 700 });
    h.add('low', B, 200, { priority: -1 });
    h.add('small', B, 50, { priority: -1 });
    h.add('app', B, 600, spec);
    expect([relieve(h), h.on('app', 'low', 'small')]).toEqual(['evict', 'B - B']);
    expect(h.why('low')).toContain('it yielded to app (priority 0)');
  });

  test('evicts them on another machine if its own is too small', () => {
    const h = capacityBed({ A: 1000, B: 500 });
    h.add('low', A, 800, { priority: -1 });
    h.add('app', B, 600);
    expect([relieve(h), h.on('app', 'low')]).toEqual(['move', 'A -']);
  });

  test('is stopped for a while if it does no work and has neighbours, and then tried again', () => {
    const h = capacityBed({ A: 100, B: 700 });
    h.add('app', B, 900);
    expect(relieve(h, true)).toBeUndefined();
    h.add('neighbour', B, 200);
    expect([relieve(h), relieve(h, true), h.on('app', 'neighbour')]).toEqual([undefined, 'pause', '- B']);
    expect(h.why('app')).toMatch(/^node-B keeps killing it for lack of memory: /);
    h.at(h.now + 900_000);
    expect(h.on('app', 'neighbour')).toBe('B B');
  });

  test('is not touched by another machine, or for an earlier generation', () => {
    const h = capacityBed({ A: 100, B: 700 });
    h.add('app', B, 900);
    const pause = (g: number) => ({
      taskId: taskId('app'),
      slot: 0,
      generation: { epoch: 0, g },
      remedy: { kind: 'pause' as const },
    });
    expect(h.apply([relieveMemory.create(h.meta(A), pause(1)), relieveMemory.create(h.meta(B), pause(0))])).toEqual([
      false,
      false,
    ]);
  });
});

describe('the report', () => {
  test('names what is not measured, instead of calling it fit', () => {
    const h = capacityBed({ A: 100, B: 700, D: 0 });
    const { room: _, ...resources } = h.facts.get(D)?.resources ?? expect.unreachable();
    h.fact(D, { resources });
    h.add('new', B, 0);
    h.add('reserved', B, 0, { memoryBytes: MIB });
    h.add('known', B, 10);
    expect(h.report()).toMatchObject({ shortfalls: [], unknown: ['new', 'node-D'] });
  });

  test('does not call a task fit whose copy is still to be placed', () => {
    const h = capacityBed({ A: 100, B: 700, C: 100 });
    h.add('app', B, 600, { copyOn: [] });
    expect(h.report()).toMatchObject({ shortfalls: [], unknown: ['app'] });
  });

  test('advises to use a machine that is drained', () => {
    const h = capacityBed({ A: 100, B: 700, C: 5000 });
    h.run({ type: 'peer.update', nodeId: C, patch: { availability: 'drain' } });
    h.add('app', B, 600);
    expect(h.report().shortfalls[0]?.remedy).toMatch(/^bring node-C back into service, add a machine/);
  });

  test('warns of projects that are yet to be adopted', () => {
    const h = capacityBed({ A: 700, B: 700, C: 5000 });
    const need = { memoryBytes: 600 * MIB, usualBytes: 0, cpus: 0 };
    const projects = SIX.map((stack, i) => ({ stack, group: stack, priority: i, need }));
    expect(warnOfAdditions(h.view(), C, projects.slice(0, 2))).toEqual([]);
    // The copies will take some of the room.
    const tight = { stack: 'p', group: 'p', priority: 0, need: { ...need, memoryBytes: 690 * MIB } };
    expect(warnOfAdditions(h.view(), C, [tight])).toHaveLength(1);
    expect(warnOfAdditions(h.view(), C, projects.slice(0, 4))).toEqual([
      expect.stringContaining('if node-C is lost, no other machine has room for p1, p2 (1.17 GiB of memory)'),
    ]);
  });
});

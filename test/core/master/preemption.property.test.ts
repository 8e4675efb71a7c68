import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { nodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { A, B, C } from '../lease/fixtures.ts';
import { POLICY } from '../state/fixtures.ts';
import { GIB, preemptionBed } from './preemption-bed.ts';

const D = nodeId('D');
const NODES = [A, B, C, D];

const anyTask = fc.record({
  node: fc.constantFrom(...NODES),
  size: fc.record({
    cpus: fc.integer({ min: 0, max: 3 }),
    memoryBytes: fc.integer({ min: 0, max: 5 }).map((n) => n * GIB),
    gpus: fc.constantFrom(0, 0, 0, 1),
    priority: fc.integer({ min: -2, max: 2 }),
  }),
  kind: fc.constantFrom<Partial<TaskSpec>>(
    {},
    {},
    { onPartition: 'stop' },
    { onPartition: 'stop', backup: POLICY },
    { onNodeLoss: 'wait' },
    { constraints: ['node.name!=node-B'] },
  ),
  isGroup: fc.constantFrom(false, false, false, true),
});

test('after the loss of a machine the master does what what-if said, comes to rest, and overcommits nothing', async () => {
  let evictions = 0;
  const property = fc.property(fc.array(anyTask, { minLength: 12, maxLength: 30 }), (drawn) => {
    const h = preemptionBed(NODES);
    const hasRoom = (node: string, more = { cpus: 0, memoryBytes: 0, gpus: 0 }): boolean => {
      const specs = [more, ...[...h.state.tasks.values()].flatMap(({ id, spec }) => (h.on(id) === node ? spec : []))];
      const total = (of: keyof typeof more): number => specs.reduce((sum, spec) => sum + spec[of], 0);
      return total('cpus') <= 4 && total('memoryBytes') <= 8 * GIB && total('gpus') <= 2;
    };
    for (const [i, { node, size, kind, isGroup }] of drawn.entries()) {
      if (!hasRoom(node, size)) continue;
      if (isGroup) h.put(`owner${i}`, node, { onPartition: 'stop', priority: -2 });
      h.put(`t${i}`, node, { ...size, ...(isGroup ? { group: `owner${i}`, onPartition: 'stop' } : kind) });
    }
    h.settle();
    const before = new Map([...h.state.tasks.keys()].map((id) => [id as string, h.on(id)]));
    const { losses, yields } = h.whatIf(D);

    h.status(D, 'dead');
    for (let i = 0; i < 20; i++) {
      do {
        for (const node of [A, B, C]) h.renewLeases(node);
        h.settle();
      } while (h.stopVictims());
      h.clock(h.now + 1000);
    }
    expect(h.at(h.now + 600_000)).toEqual([]);

    const predicted = new Map(before);
    for (const { task, to } of [...losses, ...yields]) predicted.set(task.id, to ?? '-');
    expect(new Map([...before.keys()].map((id) => [id, h.on(id).replace(D, '-')]))).toEqual(predicted);
    const evicted = [...h.state.tasks.values()].flatMap(({ id, decisions }) => {
      const yieldsTo = decisions.map(({ reason }) => /^it yielded to (\S+)/.exec(reason)?.[1]).find(Boolean);
      return yieldsTo && before.get(id) !== D ? `${id} ${yieldsTo}` : [];
    });
    expect(evicted.sort()).toEqual(yields.map(({ task, yieldsTo }) => `${task.id} ${yieldsTo}`).sort());
    expect([A, B, C].every((node) => hasRoom(node))).toBe(true);
    evictions += evicted.length;
  });
  await fc.assert(property, { numRuns: lacks('soak') ? 60 : 2000 });
  expect(evictions).toBeGreaterThan(10);
}, 300_000);

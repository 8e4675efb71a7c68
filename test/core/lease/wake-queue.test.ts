import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { createWakeQueue } from '#core/lease/wake-queue.ts';

test('behaves as a plain map of times, whatever is set, moved and deleted', async () => {
  const opOf = (...kinds: string[]) =>
    fc.tuple(fc.constantFrom(...kinds), fc.integer({ min: 0, max: 20 }), fc.integer({ min: 0, max: 1000 }));
  const mixed = fc.array(opOf('set', 'earlier', 'delete', 'due'), { maxLength: 60, size: 'max' });
  // Behind one early key, the stale items pile up until the heap is rebuilt.
  const piledUp = fc
    .tuple(fc.array(opOf('set'), { minLength: 100, maxLength: 120 }), mixed)
    .map(([moves, rest]) => [['set', 21, 0] as const, ...moves, ...rest]);
  await fc.assert(
    fc.property(fc.oneof(mixed, piledUp), (ops) => {
      const queue = createWakeQueue();
      const model = new Map<string, number>();
      for (const [what, k, at] of ops) {
        const name = `k${k}`;
        if (what === 'set') {
          queue.set(name, at);
          model.set(name, at);
        } else if (what === 'earlier') {
          queue.setEarlier(name, at);
          model.set(name, Math.min(at, model.get(name) ?? at));
        } else if (what === 'delete') {
          queue.delete(name);
          model.delete(name);
        } else {
          const due = [...model].filter(([, t]) => t <= at).map(([n]) => n);
          const taken = queue.due(at);
          expect(taken.toSorted()).toEqual(due.sort());
          const times = taken.map((n) => model.get(n) as number);
          expect(times).toEqual(times.toSorted((a, b) => a - b));
          for (const n of due) model.delete(n);
        }
        expect(queue.next()).toBe(model.size === 0 ? undefined : Math.min(...model.values()));
        expect(queue.size).toBe(model.size);
      }
    }),
    { numRuns: 100 },
  );
});

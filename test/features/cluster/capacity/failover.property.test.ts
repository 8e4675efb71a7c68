import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import type { NodeId } from '#model/ids.ts';
import { A, B, C, capacityBed, D, MIB } from './bed.ts';

const SURVIVORS = [A, B, C];

const anyTask = fc.record({
  mib: fc.constantFrom(20, 50, 100, 200, 300, 450, 600, 900, 1400),
  priority: fc.constantFrom(0, 0, 0, -1, 5),
  kind: fc.constantFrom('plain', 'exclusive', 'replicated', 'replicated', 'reserved'),
  copyOn: fc.constantFrom(...SURVIVORS),
  avoids: fc.constantFrom(undefined, undefined, undefined, ...SURVIVORS),
});
const anyMachine = fc.record({
  room: fc.constantFrom(300, 600, 1000, 1500, 2500, 4000),
  takenShare: fc.constantFrom(0, 0.2, 0.5),
});

/** Tries every assignment. */
function fitsSomehow(tasks: readonly { mib: number; avoids: NodeId | undefined }[], left: readonly number[]): boolean {
  const [first, ...rest] = tasks;
  if (first === undefined) return true;
  return left.some(
    (mib, i) => SURVIVORS[i] !== first.avoids && first.mib <= mib && fitsSomehow(rest, left.with(i, mib - first.mib)),
  );
}

test('status finds nine in ten of the losses that fit, and the failover then starts everything and overfills no machine', async () => {
  const counts = { couldFit: 0, missed: 0 };
  const clusters = [
    fc.array(anyMachine, { minLength: 3, maxLength: 3 }),
    fc.array(anyTask, { minLength: 3, maxLength: 9 }),
  ] as const;
  const property = fc.property(...clusters, (machines, tasks) => {
    const h = capacityBed({ ...Object.fromEntries(machines.map(({ room }, i) => [SURVIVORS[i], room])), D: 20_000 });
    const sizes = new Map<string, number>();
    for (const [i, { room, takenShare }] of machines.entries()) {
      sizes.set(`resident${i}`, room * takenShare);
      h.add(`resident${i}`, SURVIVORS[i] as NodeId, room * takenShare, { priority: 9 });
    }
    for (const [i, { mib, priority, kind, copyOn, avoids }] of tasks.entries()) {
      sizes.set(`t${i}`, mib);
      h.add(`t${i}`, D, mib, {
        priority,
        constraints: avoids ? [`node.name!=node-${avoids}`] : [],
        ...(kind === 'exclusive' && { onPartition: 'stop' }),
        ...(kind === 'reserved' && { memoryBytes: mib * MIB }),
        ...(kind === 'replicated' && { copyOn: [copyOn] }),
      });
    }
    h.moveCopies(D, 40);
    expect(h.moveCopies(D, 20), 'the copies have come to rest').toEqual([]);
    h.settle();
    const isSaidToFit = !h.report().shortfalls.some(({ node }) => node === 'node-D');

    h.status(D, 'dead');
    h.rest();
    // Also where it does not fit, what runs must.
    for (const [i, { room }] of machines.entries()) {
      const here = [...sizes].filter(([name]) => h.on(name) === SURVIVORS[i]);
      expect(here.reduce((sum, [, mib]) => sum + mib, 0)).toBeLessThanOrEqual(room);
    }
    if (isSaidToFit) expect([...sizes.keys()].filter((name) => !SURVIVORS.includes(h.on(name) as NodeId))).toEqual([]);
    const left = machines.map(({ room, takenShare }) => room * (1 - takenShare));
    const couldFit = fitsSomehow(
      tasks.toSorted((a, b) => b.mib - a.mib),
      left,
    );
    if (isSaidToFit) expect(couldFit, 'the exhaustive search finds a fit too').toBe(true);
    counts.couldFit += Number(couldFit);
    counts.missed += Number(couldFit && !isSaidToFit);
  });
  await fc.assert(property, { seed: 90, numRuns: 150 });
  // The first figure depends only on the inputs, and the second should only ever be lowered.
  expect(counts.couldFit, 'clusters that an exhaustive search fits').toBe(93);
  expect(counts.missed, 'of those, the clusters for which status reports a shortfall').toBeLessThanOrEqual(9);
}, 600_000);

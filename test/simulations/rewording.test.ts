import { expect, test, vi } from 'vitest';
import type { Machine } from '../simulate/world/machine.ts';
import { formCluster } from '#chaos/sim/setup.ts';
import { makeWorld } from '../simulate/world/world.ts';
import { makeSpec, runCampaign } from '../simulate/campaign.ts';

// Runs the simulator with every text of every task record replaced as it is written, and compares what the masters decide.

const DISK_FULL = { kind: 'disk-full', affects: ['storage'], cause: 'full', remedy: 'free space' } as const;
const run = vi.hoisted(() => ({
  mode: 'plain' as 'plain' | 'reworded' | 'without causes',
  decided: new Set<string>(),
}));

vi.mock('#core/state/change.ts', async (original) => {
  const actual = await original<typeof import('#core/state/change.ts')>();
  // Records are compared by identity, so one that needs no change has to stay the same object.
  const reworded = new WeakSet<object>();
  const reword = <T extends object>(record: T): T => {
    if (reworded.has(record)) return record;
    const entries = Object.entries(record).flatMap(([key, value]) => {
      if (key === 'cause' && run.mode === 'without causes') return [];
      if (key === 'reason' || key === 'error') return [[key, 'reworded']];
      if (key === 'evidence') return [[key, ['reworded']]];
      return [[key, key === 'state' ? reword(value) : value]];
    });
    const copy = Object.fromEntries(entries);
    reworded.add(copy);
    return copy;
  };
  const putTask: typeof actual.putTask = (change, before, after) => {
    for (const { at, by, slot, what, node, generation } of after?.decisions.slice(-1) ?? [])
      run.decided.add(JSON.stringify([at, by, after?.spec.name, slot, what, node, generation]));
    const isPlain = after === undefined || run.mode === 'plain';
    const stored = isPlain
      ? after
      : { ...after, slots: after.slots.map(reword), decisions: after.decisions.map(reword) };
    actual.putTask(change, before, stored);
  };
  return { ...actual, putTask };
});

function decisions(mode: typeof run.mode, simulate: () => unknown): string[] {
  Object.assign(run, { mode, decided: new Set() });
  simulate();
  return [...run.decided];
}

test('rewording every message changes no decision under random faults', () => {
  const simulate = () =>
    runCampaign({ seed: 'words', machines: 3, seconds: 240, faultEveryMs: 10_000, tasks: 6, replicated: true });
  const plain = decisions('plain', simulate);
  expect(plain.length).toBeGreaterThan(50);
  expect(decisions('reworded', simulate)).toEqual(plain);
});

test('a task that fills every disk moves once, whatever the messages say, and only the cause prevents more', () => {
  const simulate = () => {
    const world = makeWorld('words', 3);
    formCluster(world);
    world.submit(world.machines[0] as Machine, makeSpec('hog', false));
    for (let second = 0; second < 60; second++) {
      world.run(world.now + 1000);
      const [task] = world.leader()?.peer?.state().tasks.values() ?? [];
      const state = task?.slots[0]?.state;
      for (const machine of world.machines)
        machine.fault = state?.kind === 'assigned' && state.node === machine.id ? DISK_FULL : undefined;
    }
  };
  const moves = (all: string[]): number => all.filter((one) => one.includes('"closed"')).length;
  const plain = decisions('plain', simulate);
  expect(moves(plain)).toBe(1);
  expect(decisions('reworded', simulate)).toEqual(plain);
  expect(moves(decisions('without causes', simulate))).toBeGreaterThan(1);
});

import { expect, it } from 'vitest';
import { formCluster, makeWorld } from '../../src/chaos/sim/campaign.ts';
import { admit } from '../../src/chaos/sim/faults.ts';
import type { Machine } from '../../src/chaos/sim/machine.ts';

// Beyond the full mesh a machine is connected to few others, and need not know who votes.

it('a machine that joins thirty others has their records within 3 s, whoever leads', () => {
  const world = makeWorld('large', 30);
  formCluster(world);
  const took: number[] = [];
  for (let i = 0; i < 6; i++) {
    const joiner = world.addMachine();
    admit(world, joiner);
    world.run(world.now + 500);
    joiner.powerOn();
    const at = world.now;
    const count = world.machines.length;
    world.run(at + 30_000, () => joiner.peer?.state().peers.size === count);
    took.push(Math.round(world.now - at));
  }
  expect(Math.max(...took), took.join(' ')).toBeLessThan(3000);
});

it('a machine that was away while every voter was replaced finds those that vote now', () => {
  const world = makeWorld('away', 30);
  formCluster(world);
  world.run(world.now + 5000);
  const voters = (): readonly string[] => world.leader()?.peer?.consensus().membership.voters ?? [];
  const old = new Set(voters());
  const away = world.machines.find((m) => !old.has(m.id)) as Machine;
  away.powerOff();
  for (const id of old) {
    const voter = world.machines.find((m) => m.id === id) as Machine;
    voter.powerOff();
    const replaced = (): boolean => world.leader() !== undefined && !voters().includes(id);
    expect(world.run(world.now + 60_000, replaced), `${id} votes on`).toBe(true);
  }
  for (const m of world.machines) if (old.has(m.id)) m.powerOn();
  world.run(world.now + 20_000);
  expect(voters().filter((id) => old.has(id))).toEqual([]);
  away.powerOn();
  const caughtUp = (): boolean => away.peer?.state().applied === world.leader()?.peer?.state().applied;
  expect(world.run(world.now + 30_000, caughtUp)).toBe(true);
});

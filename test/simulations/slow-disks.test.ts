import { expect, test } from 'vitest';
import { makeSpec, replicated, runCampaign } from '#test/simulate/campaign.ts';
import { formCluster } from '#chaos/sim/setup.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { keepVolumeRecords } from '#test/simulate/replicated-tasks.ts';

/** Three machines with one replicated task each, so that every lease is a short one. */
function cluster(seed: string) {
  const world = makeWorld(seed, 3, { traced: false });
  formCluster(world);
  keepVolumeRecords(world, 0);
  for (const m of world.machines) world.submit(m, replicated(makeSpec(`db${m.index}`, true, 1, '1h')));
  world.run(world.now + 30_000);
  expect(world.machines.map((m) => m.replicas.size)).toEqual([1, 1, 1]);
  const master = world.leader() as Machine;
  const [follower, other] = world.machines.filter((m) => m !== master) as [Machine, Machine];
  const write = (name: string) => world.submit(other, makeSpec(name, false));
  const runs = (name: string) =>
    world.machines.some((m) => [...m.replicas.values()].some(({ desired }) => desired.spec.name === name));
  return { world, master, follower, other, write, runs };
}

test.each(['master', 'follower', 'all'] as const)(
  'a stalled disk (%s) freezes nothing and causes no election',
  (who) => {
    const site = cluster(who);
    const { world } = site;
    const { elections } = world.tally;
    const stalled = who === 'all' ? world.machines : [site[who]];
    for (const m of stalled) m.stallDisk();
    site.write('new');
    world.run(world.now + 10_000);
    for (const m of stalled) m.resumeDisk();
    world.run(world.now + 2000);
    expect(world.tally).toMatchObject({ fences: 0, leaseExpiries: 0, elections });
    expect(site.runs('new')).toBe(true);
  },
);

test("a task starts while the master's disk is stalled", () => {
  const { world, master, write, runs } = cluster('start');
  master.stallDisk();
  write('new');
  world.run(world.now + 2000);
  expect(runs('new')).toBe(true);
});

test('where every write takes half a second, one term is enough to replace a master', () => {
  const { world, master, follower, other } = cluster('election');
  const term = master.peer?.consensus().term ?? 0;
  for (const { agent } of world.machines) agent.fsyncMs = () => 500;
  master.powerOff();
  world.run(world.now + 3000);
  expect([follower, other]).toContain(world.leader());
  expect(world.leader()?.peer?.consensus().term).toBe(term + 1);
});

const SLOW = { kind: 'disk-slow', affects: [], cause: 'its disk is slow', remedy: 'use a faster one' };

test('a master that reports a slow disk hands over to a voter that does not, and keeps its task', () => {
  const { world, master, follower, other } = cluster('hand-over');
  const before = [...master.replicas.keys()];
  master.stallDisk();
  master.fault = follower.fault = SLOW;
  world.run(world.now + 20_000);
  expect(world.leader()?.id).toBe(other.id);
  expect([[...master.replicas.keys()], world.tally.fences]).toEqual([before, 0]);
});

test.each([
  ['every disk is slow', SLOW, SLOW],
  ['its disk is recovering', { ...SLOW, recovering: true as const }, undefined],
])('a master stays while %s', (_, own, others) => {
  const { world, master } = cluster('stay');
  const { elections } = world.tally;
  for (const m of world.machines) m.fault = m === master ? own : others;
  world.run(world.now + 40_000);
  expect([world.leader()?.id, world.tally.elections]).toEqual([master.id, elections]);
});

test('every invariant holds under random faults with slow and stalled disks', () => {
  const options = { seed: 'slow-disks', machines: 3, seconds: 120, faultEveryMs: 10_000, tasks: 6, replicated: true };
  expect(runCampaign({ ...options, favour: ['diskStall', 'slowDisk'] }).exclusiveRuns).toBeGreaterThan(2);
});

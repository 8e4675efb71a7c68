import { expect, test } from 'vitest';
import { makeSpec } from '#test/simulate/campaign.ts';
import { formCluster } from '#chaos/sim/setup.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import type { Machine } from '#test/simulate/world/machine.ts';

// Machines that are short of CPU: agent and supervisor run for moments and wait in between, now and then for seconds.

function cluster(seed: string) {
  const world = makeWorld(seed, 3, { traced: false });
  formCluster(world);
  for (const m of world.machines) world.submit(m, makeSpec(`db${m.index}`, true, 1, '1h'));
  world.run(world.now + 30_000);
  const master = world.leader() as Machine;
  const [follower, other] = world.machines.filter((m) => m !== master) as [Machine, Machine];
  const replicas = () => world.machines.map((m) => [...m.replicas.keys()].filter((id) => !id.includes('new')));
  expect(replicas().map((ids) => ids.length)).toEqual([1, 1, 1]);

  /** The waits are exponential, and their mean rises to `meanMs` within 20 s, as a load average does. */
  function overload(machines: readonly Machine[], meanMs: number, forMs: number) {
    const from = world.now;
    for (const m of machines) {
      const rng = world.rngFor(`overload/${m.index}`);
      const next = () => {
        if (world.now > from + forMs) return;
        const waitMs = -Math.log(1 - rng.next()) * meanMs * Math.min(1, (world.now - from) / 20_000);
        world.freeze(m, waitMs);
        world.after(waitMs + rng.int(5, 50), next);
      };
      next();
    }
  }
  const deaths: string[] = [];
  world.observers.add({
    onNotice: (_, notice) => notice.type === 'member' && notice.change.to === 'dead' && deaths.push(notice.change.id),
  });
  /** Cuts the master's power, and returns the time until there is another. */
  function failoverMs() {
    const [old, from] = [world.leader() as Machine, world.now];
    old.powerOff();
    while ([old, undefined].includes(world.leader())) world.run(world.now + 10);
    return world.now - from;
  }
  return { world, master, follower, other, replicas, overload, deaths, failoverMs };
}

test.each(['a', 'b', 'c'])('an overloaded cluster keeps its master and its tasks, and starts one (seed %s)', (seed) => {
  const { world, follower, replicas, overload } = cluster(seed);
  const [before, { elections }] = [replicas(), world.tally];
  overload(world.machines, 400, 600_000);
  world.run(world.now + 300_000);
  world.submit(follower, makeSpec('new', false));
  world.run(world.now + 300_000);
  expect(world.tally.elections - elections).toBeLessThanOrEqual(2);
  expect(replicas()).toEqual(before);
  expect(world.machines.reduce((sum, m) => sum + m.replicas.size, 0)).toBe(4);
});

test('one overloaded follower is not called dead once its delay is known', () => {
  const { world, follower, replicas, overload, deaths } = cluster('follower');
  const before = replicas();
  overload([follower], 400, 360_000);
  world.run(world.now + 60_000);
  deaths.length = 0;
  world.run(world.now + 300_000);
  expect([deaths, replicas()]).toEqual([[], before]);
});

test('an overloaded master is replaced where the others are well', () => {
  const { world, master, overload } = cluster('master');
  overload([master], 800, 120_000);
  world.run(world.now + 60_000);
  const { elections } = world.tally;
  world.run(world.now + 60_000);
  expect(world.leader()?.id).not.toBe(master.id);
  expect(world.tally.elections).toBe(elections);
});

test('five minutes after an overload, a failover is as quick as before it', () => {
  const quietMs = cluster('quiet').failoverMs();
  const { world, overload, failoverMs } = cluster('quiet');
  overload(world.machines, 400, 60_000);
  world.run(world.now + 360_000);
  expect(failoverMs()).toBeLessThan(quietMs + 400);
});

test('in a large cluster, a learner keeps a master that is only accused, and follows the next when it dies', () => {
  const world = makeWorld('learners', 30, { traced: false });
  formCluster(world);
  world.run(world.now + 30_000);
  const master = world.leader() as Machine;
  const heardAt = (m: Machine) => m.peer?.members().get(master.id)?.lastHeardAt ?? Number.POSITIVE_INFINITY;
  const silentFor = (m: Machine) => m.now() - heardAt(m);
  const [learner, accuser] = world.machines.toSorted((a, b) => silentFor(b) - silentFor(a)) as [Machine, Machine];
  const view = learner.peer?.members().get(master.id);
  const updates = [{ id: master.id, status: 'agent-down', incarnation: view?.incarnation, accusers: [accuser.id] }];
  learner.post({ type: 'gossip', from: accuser.id, topic: 'members', message: { type: 'updates', updates } } as never);
  expect([view?.status, learner.peer?.leader()]).toEqual(['agent-down', master.id]);
  master.powerOff();
  world.run(world.now + 5000);
  expect(world.leader()).toBeDefined();
  expect(learner.peer?.leader()).toBe(world.leader()?.id);
});

import { expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { whatIf } from '#core/master/what-if.ts';
import { OVERLOAD_LEASE_MS, overloadLeaseMs, restartLeases } from '#core/state/restart-leases.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { makeSpec, replicated } from '#test/simulate/campaign.ts';
import { keepVolumeRecords } from '#test/simulate/replicated-tasks.ts';
import { unsettled } from '#test/simulate/settled.ts';
import { SimCpu } from '#test/simulate/world/cpu.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { makeWorld } from '#test/simulate/world/world.ts';

// Ten stacks of three services on one small machine, and a bystander on another. The world throws if two replicas of a slot overlap.

const STACKS = Array.from({ length: 10 }, (_, i) => `p${i}`);
/** With 15 starts at once, the agent would stall for four seconds at a time. */
const CPU = { cores: 0.7, engineMs: 300, warmUpMs: 1500, stallMsPerJob: 200 };
const healthCheck = {
  check: { type: 'tcp', port: 80 },
  intervalMs: 5000,
  timeoutMs: 3000,
  retries: 5,
  startPeriodMs: 0,
};

function home(machines: number, seed = 'home', isPaced = true) {
  const world = makeWorld(seed, machines, { traced: false });
  for (const m of world.machines) {
    m.engine.cpu = new SimCpu(m, CPU);
    // A driver that reports many idle cores turns the pacing off.
    if (!isPaced) m.engine.cpu.load = () => ({ type: 'load', cores: 64, isBusy: false, cpuMs: new Map() });
    m.boot.unfreezableShare = 0;
    Object.assign(world.hostFacts(m).resources, { cpus: CPU.cores });
  }
  formCluster(world);
  keepVolumeRecords(world, 0);
  const wait = (ms: number, done?: () => boolean) => world.run(world.now + ms, done);
  const [first, second, ...rest] = world.machines as [Machine, Machine, ...Machine[]];
  const setAvailability = (all: readonly Machine[], availability: string): void => {
    for (const m of all) world.propose(first, { type: 'peer.update', nodeId: m.id, patch: { availability } });
    wait(500);
  };
  const withData = (name: string): TaskSpec => replicated(makeSpec(name, true, 1, '1h'));
  setAvailability([second, ...rest], 'drain');
  for (const stack of STACKS) {
    const of = (spec: TaskSpec, more = {}) =>
      ({ ...spec, stack, healthCheck, priority: stack === 'p7' ? 1 : 0, ...more }) as TaskSpec;
    world.submit(first, of(withData(`${stack}-app`), { dependsOn: [{ task: `${stack}-db` }] }));
    world.submit(first, of(withData(`${stack}-db`)));
    world.submit(first, of(makeSpec(`${stack}-cache`, false)));
    wait(15_000);
  }
  setAvailability([second], 'active');
  world.submit(first, withData('bystander'));
  wait(2000);
  setAvailability(rest, 'active');
  wait(30_000);
  expect([first.replicas.size, second.replicas.size]).toEqual([30, 1]);

  const starts: string[] = [];
  const frozen: string[] = [];
  world.observers.add({
    onReplicaRuns: (_machine, { spec }) => void starts.push(spec.name),
    onFence: (_machine, { spec }, isFrozen) => void (isFrozen && frozen.push(spec.name)),
  });
  const state = () =>
    (world.leader() ?? second).peer?.state() as NonNullable<ReturnType<NonNullable<Machine['peer']>['state']>>;
  const healthyIn = (stack: string): number =>
    world.machines
      .flatMap((m) => m.peer?.replicas() ?? [])
      .filter(({ taskId, health }) => taskId.startsWith(`t-${stack}-`) && health === 'healthy').length;
  /** The seconds until each stack is healthy, in the order in which they are. */
  function untilBack(limitMs: number): Map<string, number> {
    const [since, back] = [world.now, new Map<string, number>()];
    while (back.size < STACKS.length && world.now < since + limitMs) {
      wait(200);
      for (const stack of STACKS)
        if (!back.has(stack) && healthyIn(stack) === 3) back.set(stack, (world.now - since) / 1000);
    }
    return back;
  }
  return { world, first, second, rest, wait, starts, frozen, state, untilBack };
}

test('the stacks come back one after another, by priority, each task starts once, and nothing is frozen', () => {
  const { world, first, second, wait, starts, frozen, state, untilBack } = home(3);
  const peer = second.peer as NonNullable<Machine['peer']>;
  const view = { ...peer.clusterView(second.now(), 0 as never), voters: peer.consensus().membership.voters };
  const estimateMs = Math.max(...whatIf(view, first.id).losses.map(({ expectedMs }) => expectedMs ?? 0));
  first.powerOff();
  const back = untilBack(120_000);
  expect([...back.keys()]).toEqual(['p7', ...STACKS.filter((stack) => stack !== 'p7')]);
  const lastSeconds = Math.max(...back.values());
  expect(back.get('p7')).toBeLessThan(lastSeconds / 3);
  // The CPU time of all starts, shared by two machines, is 39 s.
  expect(lastSeconds).toBeLessThan(55);
  expect(Math.abs(Math.log(estimateMs / 1000 / lastSeconds))).toBeLessThan(Math.log(1.5));
  expect([starts.length, frozen]).toEqual([30, []]);
  wait(OVERLOAD_LEASE_MS + 6000);
  expect([restartLeases.all(state()).size, unsettled(world)]).toEqual([0, undefined]);
});

test('without pacing, the model stalls an agent for longer than a lease, and every stack is late', () => {
  const { first, second, wait, untilBack } = home(3, 'home', false);
  first.powerOff();
  expect(wait(10_000, () => second.stallMs > 2000)).toBe(true);
  expect(untilBack(20_000).size).toBe(0);
});

test('a machine that boots with thirty tasks starts them by priority, and freezes nothing', () => {
  const { world, wait, starts, frozen, untilBack } = home(3);
  for (const m of world.machines) m.powerOff();
  wait(1000);
  for (const m of world.machines) m.powerOn();
  const back = untilBack(150_000);
  expect([back.size, [...back.keys()][0], starts.length, frozen]).toEqual([10, 'p7', 31, []]);
});

test.each(['a', 'b', 'c'])('a second power cut during the recovery waits for the longer lease (seed %s)', (seed) => {
  const { world, first, rest, wait, state, untilBack } = home(5, seed);
  first.powerOff();
  const victim = rest.at(seed === 'a' ? 0 : -1) as Machine;
  expect(wait(10_000, () => overloadLeaseMs(state(), victim.id) > 0)).toBe(true);
  wait(1000);
  victim.powerOff();
  expect(untilBack(150_000).size).toBe(10);
  wait(20_000);
  expect(unsettled(world)).toBeUndefined();
});

test.each([3000, 10_000, 30_000])('a partition of %i ms during the recovery runs nothing twice', (ms) => {
  const { world, first, second, wait, state, frozen, untilBack } = home(5, `partition-${ms}`);
  first.powerOff();
  expect(wait(10_000, () => overloadLeaseMs(state(), second.id) > 0)).toBe(true);
  wait(1000);
  world.network.partition([[second], world.machines.filter((m) => m !== second)]);
  wait(ms);
  world.network.heal();
  expect(frozen.includes('bystander')).toBe(ms > OVERLOAD_LEASE_MS);
  wait(5000);
  expect(untilBack(150_000).size).toBe(10);
  wait(20_000);
  expect(unsettled(world)).toBeUndefined();
});

test('late renewals alone bring a longer lease, under which stalls of several seconds freeze nothing', () => {
  const { world, second, wait, frozen, state } = home(3);
  for (const ms of [1000, 1000, 4000, 4000, 4000]) {
    world.stall(second, ms);
    wait(ms + 500);
  }
  expect([overloadLeaseMs(state(), second.id), frozen.includes('bystander')]).toEqual([OVERLOAD_LEASE_MS, false]);
  wait(OVERLOAD_LEASE_MS + 6000);
  expect(restartLeases.all(state()).size).toBe(0);
});

test('a machine that stays overloaded does not keep a slot that has left it from being granted', () => {
  const { world, first, second, wait, starts } = home(3);
  // Its stop is never answered, so only the end of the lease frees the slot.
  second.engine.stopMs = 600_000;
  for (let round = 0; round < 40; round++) {
    if (round === 3) world.propose(first, { type: 'slot.move', taskId: 't-bystander', slot: 0, to: null });
    world.stall(second, 1000);
    wait(2000);
  }
  expect(starts).toEqual(['bystander']);
});

import { describe, expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { whatIf } from '#core/master/what-if.ts';
import type { Peer } from '#core/peer/peer.ts';
import { taskId, wallMs } from '#model/ids.ts';
import { quorumOf } from '#services/api/quorum.ts';
import { viewNode } from '#services/api/views.ts';
import { explainNoMajority, viewSoleRelays } from '#services/api/views-relays.ts';
import { makeSpec, runCampaign } from '#test/simulate/campaign.ts';
import { unsettled } from '#test/simulate/settled.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import type { NatNetwork } from '#test/simulate/world/nat-network.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const VM = undefined;
const TWO_HOMES = [VM, 'a', 'b'];
const peerOf = (machine: Machine): Peer => machine.peer as Peer;

/** One exclusive task on each machine, and 10 to 30 ms between any two. */
function cluster(routers: readonly (string | undefined)[], hasRelays = true, seed = 'nat') {
  const network = { delayMs: [10, 30], loss: 0 } as const;
  const world = makeWorld(seed, routers.length, { traced: false, network, nat: { routers, hasRelays } });
  formCluster(world);
  const wait = (ms: number): void => void world.run(world.now + ms);
  wait(5000);
  for (const m of world.machines) {
    m.boot.unfreezableShare = 0;
    world.submit(m, makeSpec(`db${m.index}`, true));
  }
  wait(25_000);
  expect(world.machines.map((m) => m.replicas.size)).toEqual(routers.map(() => 1));
  const deaths = new Set<number>();
  world.observers.add({
    onNotice: (_by, notice) => {
      if (notice.type === 'member' && notice.change.to === 'dead') deaths.add(world.machine(notice.change.id).index);
    },
  });
  const prefer = ({ id }: Machine): void =>
    world.propose(world.leader() as Machine, { type: 'peer.update', nodeId: id, patch: { priority: 10 } });
  const machines = world.machines as [Machine, Machine, Machine, Machine, Machine];
  return { world, machines, network: world.network as NatNetwork, wait, deaths, prefer };
}

describe('the master', () => {
  test('without relays, a priority does not take it to a home that the other home cannot reach', () => {
    const { world, machines, wait, prefer } = cluster(TWO_HOMES, false);
    const [vm, home, other] = machines;
    const { elections } = world.tally;
    prefer(home);
    wait(60_000);
    // Nor while that home is off.
    other.powerOff();
    wait(60_000);
    other.powerOn();
    wait(60_000);
    expect([world.leader()?.id, world.tally.elections, unsettled(world)]).toEqual([vm.id, elections, undefined]);
  });

  test('a home that is master hands over when another member stops reaching it, and is not called healthy meanwhile', () => {
    const { world, machines, network, wait, prefer } = cluster([VM, VM, 'b'], false);
    const [vm, home, other] = machines;
    prefer(home);
    wait(15_000);
    expect(world.leader()).toBe(home);
    network.routers[home.index] = 'a';
    network.hangUp(home, other.id);
    wait(8000);
    expect(quorumOf(peerOf(vm))).toEqual({ alive: 2, needed: 2, ok: true });
    expect(quorumOf(peerOf(other))).toEqual({ alive: 2, needed: 2, ok: false });
    expect(viewNode(peerOf(vm), other.id, vm.now()).condition).toBe('receives no records from the master node2');
    wait(10_000);
    expect([world.leader()?.id, unsettled(world)]).toEqual([vm.id, undefined]);
    const { elections } = world.tally;
    wait(200_000);
    expect([world.tally.elections, quorumOf(peerOf(other)).alive]).toEqual([elections, 3]);
  });

  test('with relays a priority counts; among equals it is the voter that all reach directly', () => {
    const { world, machines, wait, prefer } = cluster(TWO_HOMES);
    const [vm, home] = machines;
    prefer(home);
    wait(15_000);
    expect([world.leader()?.id, unsettled(world)]).toEqual([home.id, undefined]);
    prefer(vm);
    wait(15_000);
    expect([world.leader()?.id, world.tally.fences]).toEqual([vm.id, 0]);
  });

  test('a voter that takes no entries loses its vote to a learner', () => {
    const { world, wait } = cluster([VM, VM, VM, VM]);
    const master = world.leader() as Machine;
    const voters = () => peerOf(master).consensus().membership.voters;
    const stuck = world.machines.find((m) => m !== master && voters().includes(m.id)) as Machine;
    expect([...peerOf(master).facts().values()].filter(({ links }) => links)).toEqual([]);
    stuck.stallDisk();
    world.submit(master, makeSpec('more', false, 0));
    wait(8000);
    expect(quorumOf(peerOf(master)).alive).toBe(2);
    wait(12_000);
    expect([voters().length, voters().includes(stuck.id)]).toEqual([3, false]);
  });
});

const RELAY_SEEDS = lacks('soak') ? ['a'] : ['a', 'b', 'c'];

describe('failure detection behind NAT', () => {
  test.each([
    ['a restart of the agent', (m: Machine) => m.killAgent(3000)],
    ['a stall of the agent', (m: Machine) => m.world.stall(m, 1800)],
  ])('%s is no death', (_what, fault) => {
    const { world, machines, wait, deaths } = cluster(TWO_HOMES);
    fault(machines[1]);
    wait(15_000);
    expect([[...deaths], world.tally.revivals, unsettled(world)]).toEqual([[], 0, undefined]);
  });

  test('a home that goes silent is dead within 3 s, and its task runs elsewhere within 5 s', () => {
    const { world, machines, network, wait, deaths } = cluster(TWO_HOMES);
    const [vm, home, other] = machines;
    network.partition([[vm, other], [home]]);
    wait(3000);
    expect(deaths).toContain(home.index);
    wait(2000);
    expect(world.tally.revivals).toBe(1);
  });

  test.each(['power', 'agent', 'cut', 'one leg'] as const)(
    'losing one of two relays (%s) moves no other task',
    (how) => {
      for (const seed of RELAY_SEEDS) {
        const { world, machines, network, wait, deaths, prefer } = cluster([VM, VM, 'a', 'b', 'c'], true, seed);
        const [, , ...homes] = machines;
        prefer(homes[0]);
        wait(15_000);
        const relay = network.relayOf(homes[0], homes[1]) as Machine;
        const replicas = homes.flatMap((m) => [...m.replicas.values()]);
        if (how === 'power') relay.powerOff();
        else if (how === 'agent') relay.killAgent(60_000);
        else if (how === 'cut') network.partition([machines.filter((m) => m !== relay), [relay]]);
        else network.cut(relay, homes[1]);
        wait(20_000);
        expect(network.relayOf(homes[0], homes[1])?.index).toBe(1 - relay.index);
        if (how !== 'cut') expect([...deaths].filter((index) => index !== relay.index)).toEqual([]);
        expect(homes.flatMap((m) => [...m.replicas.values()])).toEqual(expect.arrayContaining(replicas));
        expect(replicas.map(({ interval }) => interval?.fenced)).not.toContain(true);
        expect(world.leader()).toBeDefined();
      }
    },
  );
});

describe('the only relay', () => {
  test('is named until a direct path appears', () => {
    const { world, machines, network, wait } = cluster(TWO_HOMES);
    const [vm, home] = machines;
    const peer = peerOf(home);
    const answer = () => {
      const view = peer.clusterView(home.now(), wallMs(world.wallNow()));
      return whatIf({ ...view, voters: peer.consensus().membership.voters }, vm.id).hasMajority;
    };
    expect(viewSoleRelays(peer)).toEqual([{ name: 'node1', separates: [['node2'], ['node3']], majority: false }]);
    expect(answer()).toBe(false);
    network.routers[home.index] = VM;
    wait(8000);
    expect([viewSoleRelays(peer), answer(), peer.facts().get(home.id)?.links]).toEqual([[], true, undefined]);
  });

  test('when it is lost nothing runs twice, why says so, and all resumes when it is back', () => {
    const { world, machines, wait } = cluster(TWO_HOMES);
    const [vm, home, other] = machines;
    vm.powerOff();
    wait(30_000);
    const fenced = [home, other].flatMap((m) => [...m.replicas.values()].map(({ interval }) => interval?.fenced));
    expect(fenced).toEqual([true, true]);
    const task = peerOf(home).state().tasks.get(taskId('t-db1'));
    expect(task && explainNoMajority(peerOf(home), task.spec)).toMatch(
      /^node2 reaches no majority of the voters since node1, which relayed its connection to node3, is unreachable .* frozen /,
    );
    vm.powerOn();
    wait(10_000);
    expect(unsettled(world)).toBeUndefined();
  });
});

test('every invariant holds under random faults', () => {
  const options = { seed: 'nat', machines: 4, seconds: 120, faultEveryMs: 10_000, tasks: 6, nat: true };
  expect(runCampaign(options).exclusiveRuns).toBeGreaterThan(3);
});

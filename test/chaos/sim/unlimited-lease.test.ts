import { describe, expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { endUnlimitedLeases, unlimitedLeases } from '#core/state/unlimited-leases.ts';
import { taskId, wallMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { makeSpec } from '#test/simulate/campaign.ts';
import { stopCleanly } from '#test/simulate/clean-stop.ts';
import { unsettled } from '#test/simulate/settled.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { makeWorld } from '#test/simulate/world/world.ts';

const MOVABLE = makeSpec('zigbee', true);
const WAITING: TaskSpec = { ...MOVABLE, onNodeLoss: 'wait' };
const ID = taskId('t-zigbee');

/** The task runs on a machine that is not the master. The world throws if two replicas of a slot ever overlap. */
function cluster(machines: number, specOn: (holder: Machine) => TaskSpec = () => WAITING) {
  const world = makeWorld(`unlimited-${machines}`, machines, { traced: false });
  formCluster(world);
  const wait = (ms: number) => world.run(world.now + ms);
  wait(15_000);
  const master = world.leader() as Machine;
  const holder = world.machines.find((m) => m !== master) as Machine;
  const others = world.machines.filter((m) => m !== holder);
  const setAvailability = (m: Machine, availability: 'drain' | 'active') =>
    world.propose(master, { type: 'peer.update', nodeId: m.id, patch: { availability } });
  for (const m of world.machines) m.boot.unfreezableShare = 0;
  for (const m of others) setAvailability(m, 'drain');
  wait(1000);
  world.submit(master, specOn(holder), ID);
  wait(3000);
  for (const m of others) setAvailability(m, 'active');
  wait(3000);
  const [replica] = holder.replicas.values();
  expect(replica).toBeDefined();
  const records = () => [...unlimitedLeases.all(world.leader()?.peer?.state() as never).keys()];
  const isolate = () => world.network.partition([[holder], others]);
  const running = () => world.machines.filter((m) => m.replicas.size > 0);
  return { world, master, holder, others, replica, wait, records, isolate, running, setAvailability };
}

describe('a task that cannot fail over', () => {
  test.each([2, 3, 5])('runs on while the other machines of %i are off', (machines) => {
    const { world, holder, others, replica, wait } = cluster(machines);
    for (const m of others) m.powerOff();
    wait(120_000);
    for (const m of others) m.powerOn();
    wait(15_000);
    expect(unsettled(world)).toBeUndefined();
    expect([...holder.replicas.values()]).toEqual([replica]);
    expect(world.tally.leaseExpiries).toBe(0);
  });

  test('runs on while it is cut off, also if a constraint names its machine, and its agent restarts', () => {
    const { world, holder, replica, wait, isolate, records } = cluster(3, ({ id }) => ({
      ...MOVABLE,
      constraints: [`node.id==${id}`],
    }));
    isolate();
    wait(30_000);
    holder.killAgent(1000);
    wait(30_000);
    world.network.heal();
    wait(15_000);
    expect([...holder.replicas.values()]).toEqual([replica]);
    expect([world.tally.leaseExpiries, records().length]).toEqual([0, 1]);
  });

  test('starts nowhere else after a change, a stop or a removal, until its machine has stopped it', () => {
    for (const change of ['update', 'stop', 'remove']) {
      const { world, master, holder, wait, isolate, running, records, setAvailability } = cluster(3);
      isolate();
      wait(10_000);
      if (change === 'update') world.propose(master, { type: 'task.update', taskId: ID, spec: MOVABLE });
      else if (change === 'remove') world.propose(master, { type: 'task.remove', taskId: ID });
      else world.propose(master, { type: 'task.desire', taskId: ID, desired: 'stopped', restart: false });
      wait(1000);
      if (change === 'remove') world.submit(master, MOVABLE, taskId('t-again'));
      else world.propose(master, { type: 'task.desire', taskId: ID, desired: 'running', restart: false });
      wait(60_000);
      expect(running(), change).toEqual([holder]);
      setAvailability(holder, 'drain');
      world.network.heal();
      wait(20_000);
      expect(unsettled(world), change).toBeUndefined();
      expect(running(), change).not.toContain(holder);
      expect(records().length, change).toBe(change === 'stop' ? 1 : 0);
    }
  });

  test('fails over again once it no longer waits for its machine', () => {
    const { world, master, holder, wait, isolate, running, records } = cluster(3);
    world.propose(master, { type: 'task.update', taskId: ID, spec: MOVABLE });
    wait(3000);
    expect([running(), records()]).toEqual([[holder], []]);
    isolate();
    wait(8000);
    expect(running()).toHaveLength(2);
    expect([...holder.replicas.values()].map((one) => one.interval?.fenced)).toEqual([true]);
  });

  test('moves to the machine that a changed constraint names, and may fail over to it until then', () => {
    const on = ({ id }: Machine): TaskSpec => ({ ...MOVABLE, constraints: [`node.id==${id}`] });
    const { world, master, holder, wait, running, records, setAvailability } = cluster(3, on);
    setAvailability(master, 'drain');
    world.propose(master, { type: 'task.update', taskId: ID, spec: on(master) });
    wait(5000);
    expect([running(), records()]).toEqual([[holder], []]);
    setAvailability(master, 'active');
    wait(5000);
    expect([running(), records().length]).toEqual([[master], 1]);
  });

  test('moves after a change once its machine is named dead', () => {
    const { world, master, holder, wait, running, records } = cluster(3);
    holder.powerOff();
    world.propose(master, { type: 'task.update', taskId: ID, spec: MOVABLE });
    wait(30_000);
    expect(running()).toEqual([]);
    world.propose(master, endUnlimitedLeases.create({ by: master.id, at: wallMs(0) }, { ids: records() }));
    wait(10_000);
    expect(running()).toHaveLength(1);
  });

  test('leaves no record after a clean shutdown, and has one again after the start', () => {
    const { holder, wait, records } = cluster(3);
    stopCleanly(holder, 'shutdown', 30_000);
    wait(20_000);
    expect(records()).toEqual([]);
    wait(40_000);
    expect([holder.replicas.size, records().length]).toEqual([1, 1]);
  });
});

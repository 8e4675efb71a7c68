import { describe, expect, test } from 'vitest';
import { RESTART_WAIT_MS } from '#core/master/fleet.ts';
import type { Peer } from '#core/peer/peer.ts';
import { serviceDirectory } from '#features/network/service-network/core/directory.ts';
import { durationMs, taskId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { makeSpec } from '#test/simulate/campaign.ts';
import { formCluster } from '#chaos/sim/setup.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import { stopCleanly } from '#test/simulate/clean-stop.ts';
import { admit } from '#chaos/sim/setup.ts';
import type { Machine } from '#test/simulate/world/machine.ts';

const DB = taskId('t-db');
const STOP_MS = 12_000;

/** A cluster with an exclusive task that takes STOP_MS to stop, and a record of every later start and end. */
function started(machines: number, spec: Partial<TaskSpec> = {}, backup = 'off') {
  const world = makeWorld(`maintenance-${machines}`, machines);
  formCluster(world);
  const first = world.machines[0] as Machine;
  const wait = (ms: number) => world.run(world.now + ms);
  const db = { ...makeSpec('db', true, 1, backup), stopGraceMs: durationMs(30_000), ...spec };
  world.submit(first, db);
  // Until the best ranked machine has become master.
  wait(15_000);
  for (const m of world.machines) m.engine.stopMs = STOP_MS;
  const from = world.now;
  const starts: Machine[] = [];
  const ends: number[] = [];
  world.observers.add({
    onReplicaRuns: (m) => void starts.push(m),
    onReplicaGone: (_m, _c, at) => void ends.push(at - from),
  });
  const holder = world.machines.find((m) => m.replicas.size > 0) as Machine;
  return { world, first, db, holder, starts, ends, wait };
}

test.each([
  ['waits for an agent that restarts', 4500, true],
  ['goes elsewhere if the agent stays away', 60_000, false],
])('a task with data that is started again %s', (_name, downMs, stays) => {
  const { world, holder, starts, wait } = started(3, {}, '1h');
  const other = world.machines.find((m) => m !== holder) as Machine;
  holder.engine.stopMs = 100;
  world.propose(other, { type: 'task.desire', taskId: DB, desired: 'stopped', restart: false });
  wait(10_000);
  holder.killAgent(downMs);
  wait(2000);
  world.propose(other, { type: 'task.desire', taskId: DB, desired: 'running', restart: false });
  wait(15_000);
  expect(starts.map((m) => m === holder)).toEqual([stays]);
});

describe('an exclusive replica gets its whole stop grace', () => {
  const move = { type: 'slot.move', taskId: DB, slot: 0, to: null };
  const desire = (desired: string, restart = false) => ({ type: 'task.desire', taskId: DB, desired, restart });

  test.each([
    ['move', 'off', () => [move]],
    ['move with data', '10s', () => [move]],
    ['drain', '10s', (m: Machine) => [{ type: 'peer.update', nodeId: m.id, patch: { availability: 'drain' } }]],
    ['restart', 'off', () => [desire('running', true)]],
    ['stop and start at once', 'off', () => [desire('stopped'), desire('running')]],
  ])('%s', (_name, backup, commands) => {
    const { world, first, holder, starts, ends, wait } = started(3, {}, backup);
    world.faultsOn = false;
    for (const command of commands(holder)) {
      world.propose(first, command);
      wait(100);
    }
    wait(STOP_MS + 1500);
    expect(ends[0]).toBeGreaterThanOrEqual(STOP_MS);
    expect(starts).toHaveLength(1);
  });

  test('scaling down', () => {
    const { world, first, db, ends, wait } = started(3, { replicas: 2 });
    world.propose(first, { type: 'task.update', taskId: DB, spec: { ...db, replicas: 1 } });
    wait(STOP_MS + 1500);
    expect(ends.map((at) => at >= STOP_MS)).toEqual([true]);
  });

  test('but a machine that dies meanwhile costs one lease', () => {
    const { world, first, holder, starts, wait } = started(3);
    world.propose(first, move);
    wait(5000);
    holder.powerOff();
    wait(6000);
    expect(starts).toHaveLength(1);
  });

  test('but a stop that hangs does not hold the slot for ever', () => {
    const { world, first, holder, starts, wait } = started(3, { stopGraceMs: durationMs(1000) });
    holder.engine.stopMs = 3_600_000;
    world.propose(first, move);
    wait(22_000);
    expect(starts).toHaveLength(1);
  });
});

describe('one machine', () => {
  test('is not fenced while its agent is away', () => {
    const { world, first, starts, ends, wait } = started(1);
    first.killAgent(60_000);
    wait(70_000);
    expect([starts.length, ends.length, world.tally.leaseExpiries]).toEqual([0, 0, 0]);
  });

  test('is fenced again once others have joined', () => {
    const { world, first, starts, ends, wait } = started(1);
    for (const m of [world.addMachine(), world.addMachine()]) {
      m.powerOn();
      admit(world, m);
    }
    wait(8000);
    expect([ends.length, world.tally.leaseExpiries]).toEqual([0, 0]);
    first.killAgent(60_000);
    wait(20_000);
    expect([starts.length, world.tally.leaseExpiries]).toEqual([1, 1]);
  });
});

describe('a clean stop', () => {
  test('of the only voter leaves the other machine as master', () => {
    const { world, first, wait } = started(2);
    stopCleanly(first, 'restart', 60_000);
    wait(2000);
    expect(first.up).toBe(false);
    expect(world.leader()?.index).toBe(1);
  });

  test.each([1, 2, 3])('of each of %i peers in turn, for 20 s, moves and kills nothing', (machines) => {
    const { world, first, starts, ends, wait } = started(machines, { replicas: machines });
    world.submit(first, makeSpec('web', false, machines));
    wait(2000);
    for (const m of world.machines) {
      m.boot.unfreezableShare = 0;
      stopCleanly(m, 'restart', 20_000);
      wait(26_000);
    }
    expect([starts.length, ends.length]).toEqual([machines, 0]);
    expect([...(first.peer?.state().peers.values() ?? [])].filter((p) => p.maintenance !== undefined)).toEqual([]);
  });

  describe('keeps its replicas in the routes of a member', () => {
    function restarting() {
      const { world, first, wait } = started(3);
      world.submit(first, makeSpec('web', false, 3));
      wait(5000);
      const [restarted, other] = world.machines.filter((m) => m !== world.leader()) as [Machine, Machine];
      const peer = other.peer as Peer;
      const seen = () => {
        const [state, members] = [peer.state(), peer.members()];
        const services = serviceDirectory({ self: other.id, state, members, facts: peer.facts() });
        return {
          status: members.get(restarted.id)?.status,
          record: state.peers.get(restarted.id)?.maintenance,
          isRouted: services.some(({ ready }) => ready.some(({ node }) => node === restarted.id)),
        };
      };
      return { world, restarted, other, wait, seen };
    }

    test('that gets the record of the restart late', () => {
      const { world, restarted, other, wait, seen } = restarting();
      world.network.block(world.leader() as Machine, other);
      stopCleanly(restarted, 'restart', 3000);
      while (seen().status !== 'left') wait(1);
      expect(seen()).toEqual({ status: 'left', record: undefined, isRouted: true });
    });

    test('that it reconnects to late', () => {
      const { world, restarted, other, wait, seen } = restarting();
      stopCleanly(restarted, 'restart', 3000);
      wait(2000);
      world.network.block(restarted, other);
      while (seen().record === 'restart') wait(1);
      expect(seen()).toEqual({ status: 'left', record: undefined, isRouted: true });
    });

    test('only until the master has moved them, if it left without a record', () => {
      const { restarted, wait, seen } = restarting();
      restarted.post({ type: 'leave' });
      wait(50);
      restarted.powerOff();
      wait(6000);
      expect(seen()).toEqual({ status: 'left', record: undefined, isRouted: false });
    });
  });

  test('of a peer that stays away ends in failover', () => {
    const { holder, starts, wait } = started(3);
    stopCleanly(holder, 'restart', 600_000);
    wait(RESTART_WAIT_MS + 7000);
    expect(starts).toHaveLength(1);
  });
});

describe('a shutdown', () => {
  test.each([2, 3])('of one of %i machines stops its replica gracefully, and another takes over', (machines) => {
    const { holder, starts, ends, wait } = started(machines);
    stopCleanly(holder, 'shutdown', 600_000);
    wait(STOP_MS + 6000);
    expect(ends[0]).toBeGreaterThanOrEqual(STOP_MS);
    expect([holder.powered, starts.length]).toEqual([false, 1]);
  });

  test.each([
    [8000, true],
    [60_000, false],
  ])('waits for a successor that takes %i ms to start: %s', (startMs, waits) => {
    const { world, holder, starts, wait } = started(3);
    for (const m of world.machines) m.engine.startMs = startMs;
    stopCleanly(holder, 'shutdown', 600_000);
    while (holder.powered) wait(100);
    expect(starts.length > 0).toBe(waits);
  });

  test('moves tasks without data all at once', () => {
    const { world, first, holder, wait } = started(3);
    world.submit(first, makeSpec('web', false, 30));
    wait(5000);
    const assignedHere = () => holder.peer?.state().assignments.get(holder.id)?.size;
    expect(assignedHere()).toBeGreaterThan(5);
    stopCleanly(holder, 'shutdown', 600_000);
    wait(300);
    expect(assignedHere()).toBe(1);
  });

  test.each(['stop', 'keep'] as const)(
    'lets a task with data run until it is moved (onPartition: %s)',
    (onPartition) => {
      const { world, holder, starts, ends, wait } = started(3, { onPartition }, '1h');
      holder.engine.stopMs = 100;
      stopCleanly(holder, 'shutdown', 600_000, 120_000);
      wait(60_000);
      expect(ends).toEqual([]);
      world.propose(holder, { type: 'slot.move', taskId: DB, slot: 0, to: null });
      wait(1500);
      expect([starts.length, holder.powered]).toEqual([1, true]);
      expect(holder.peer?.state().tasks.get(DB)?.decisions.at(-1)?.reason).toContain('is shutting down');
    },
  );

  test.each([10_000, 140_000, 400_000])('ends in 10 minutes if copying never does (stop grace: %i ms)', (graceMs) => {
    const { holder, starts, ends, wait } = started(3, { stopGraceMs: durationMs(graceMs) }, '1h');
    holder.engine.stopMs = graceMs - 1000;
    stopCleanly(holder, 'shutdown', 3_600_000, Number.POSITIVE_INFINITY);
    // Leaves the time of a final backup.
    wait(600_000 - 135_000);
    expect(ends[0]).toBeGreaterThan(graceMs);
    expect([holder.powered, starts.length]).toEqual([false, 1]);
  });

  test('of all machines keeps the majority while one of them copies its data', () => {
    const { world, holder, ends, wait } = started(3, {}, '1h');
    for (const m of world.machines) stopCleanly(m, 'shutdown', 600_000, m === holder ? 250_000 : 0);
    wait(250_000 + STOP_MS - 1000);
    expect([ends.length, world.tally.leaseExpiries, world.machines.every((m) => m.powered)]).toEqual([0, 0, true]);
    wait(10_000);
    expect([ends.length, world.machines.some((m) => m.powered)]).toEqual([1, false]);
  });

  describe.each(['stop', 'keep'] as const)('of a task that may fail over (onPartition: %s)', (onPartition) => {
    const VOLUME = { volumes: [{ name: 'data', path: '/data', readOnly: false }], noReplication: true as const };
    const reasonIn = (world: ReturnType<typeof makeWorld>) => world.leader()?.peer?.waiting().get(DB)?.reason;

    function shutDown(spec: Partial<TaskSpec>, backup = '1h') {
      const cluster = started(3, { onPartition, ...spec }, backup);
      const { holder } = cluster;
      holder.engine.stopMs = 100;
      stopCleanly(holder, 'shutdown', 200_000, 2000);
      return cluster;
    }

    test.each([
      ['without volumes', {}, '1h', false],
      ['with replication: none', VOLUME, '1h', false],
      ['with replication: none, during its move', VOLUME, '1h', true],
      ['with replication: none and no backups', VOLUME, 'off', false],
    ])('makes it wait for writes that no backup has: %s', (_name, spec, backup, isMoved) => {
      const { world, holder, starts, wait } = shutDown(spec, backup);
      world.backups.failingOn.add(holder);
      wait(1000);
      if (isMoved) world.propose(holder, { type: 'slot.move', taskId: DB, slot: 0, to: null });
      wait(180_000);
      expect([holder.powered, starts.length]).toEqual([false, 0]);
      expect(reasonIn(world)).toMatch(/^waits for /);
      wait(60_000);
      expect(starts.map((m) => m.id)).toEqual([holder.id]);
    });

    test('also if it is restarted meanwhile', () => {
      const { world, holder, starts, wait } = shutDown({});
      world.backups.failingOn.add(holder);
      wait(30_000);
      world.propose(world.leader() as Machine, { type: 'task.desire', taskId: DB, desired: 'running', restart: true });
      wait(60_000);
      expect(starts).toHaveLength(0);
    });

    test('lets it start elsewhere after a last backup', () => {
      const { holder, starts, wait } = shutDown({});
      wait(15_000);
      expect(starts.map((m) => m === holder)).toEqual([false]);
    });

    test('does not count a last backup from before the machine returned', () => {
      const { world, holder, starts, wait } = started(3, { onPartition }, '1h');
      for (const m of world.machines) stopCleanly(m, 'shutdown', 5000);
      wait(STOP_MS + 30_000);
      const runsOn = starts.at(-1) ?? holder;
      const before = starts.length;
      world.backups.failingOn.add(runsOn);
      stopCleanly(runsOn, 'shutdown', 600_000);
      wait(120_000);
      expect(starts).toHaveLength(before);
    });
  });

  test('leaves a task that waits for its machine unassigned elsewhere', () => {
    const { holder, starts, wait } = started(3, { onNodeLoss: 'wait' });
    stopCleanly(holder, 'shutdown', 20_000);
    wait(STOP_MS + 19_000);
    expect(starts).toHaveLength(0);
    wait(10_000);
    expect(starts.map((m) => m.id)).toEqual([holder.id]);
  });

  test.each([1, 2, 3])('of all %i machines keeps the majority until the last replica has stopped', (machines) => {
    const { world, starts, ends, wait } = started(machines);
    for (const m of world.machines) stopCleanly(m, 'shutdown', 5000);
    wait(STOP_MS + 20_000);
    expect(ends[0]).toBeGreaterThanOrEqual(STOP_MS);
    expect(starts).toHaveLength(1);
  });
});

import { expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { RESTART_LEASE_MS, restartLeases } from '#core/state/restart-leases.ts';
import {
  machinesIn,
  setMachine,
  startUpgrade,
  storeFile,
  latestUpgrade,
} from '#features/cluster/peer-upgrades/core.ts';
import { wallMs } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { makeSpec, replicated, runCampaign } from '#test/simulate/campaign.ts';
import { stopCleanly } from '#test/simulate/clean-stop.ts';
import { keepVolumeRecords } from '#test/simulate/replicated-tasks.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { makeWorld } from '#test/simulate/world/world.ts';

/** Each machine runs one exclusive task. The world throws if two replicas of a slot ever overlap. */
function cluster(machines: number, isReplicated: boolean) {
  const world = makeWorld(`restart-lease-${machines}`, machines, { traced: false });
  formCluster(world);
  keepVolumeRecords(world, 0);
  for (const m of world.machines) {
    m.boot.unfreezableShare = 0;
    const spec = makeSpec(`db${m.index}`, true, 1, '1h');
    world.submit(m, isReplicated ? replicated(spec) : spec);
  }
  const wait = (ms: number) => world.run(world.now + ms);
  wait(15_000);
  expect(world.machines.map((m) => m.replicas.size)).toEqual(world.machines.map(() => 1));
  const master = world.leader() as Machine;
  const follower = world.machines.find((m) => m !== master) as Machine;
  const starts: number[] = [];
  world.observers.add({ onReplicaRuns: () => void starts.push(world.now) });
  const records = () => restartLeases.all(world.leader()?.peer?.state() as never).size;
  const isolate = (m: Machine) => world.network.partition([[m], world.machines.filter((other) => other !== m)]);
  const taskOn = (m: Machine) => [...m.replicas.values()][0]?.desired as never as { taskId: string; spec: object };
  return { world, master, follower, starts, wait, records, isolate, taskOn };
}

test.each([
  [2, false],
  [3, false],
  [3, true],
  [5, true],
])('restarts of each of %i peers freeze and move nothing (replicated: %s)', (machines, isReplicated) => {
  const { world, starts, wait, records } = cluster(machines, isReplicated);
  for (const downMs of [2000, 35_000])
    for (const m of world.machines) {
      stopCleanly(m, 'restart', downMs);
      wait(downMs + 15_000);
    }
  expect([world.tally.leaseExpiries, starts.length, records()]).toEqual([0, 0, 0]);
});

test('a second restart before the leases are ordinary again freezes nothing', () => {
  const { world, follower, starts, wait, records } = cluster(3, true);
  stopCleanly(follower, 'restart', 30_000);
  wait(30_900);
  expect([follower.up, records()]).toEqual([true, 1]);
  stopCleanly(follower, 'restart', 30_000);
  wait(40_000);
  expect([world.tally.leaseExpiries, starts.length, records()]).toEqual([0, 0, 0]);
});

test('an agent that is too busy to renew while it starts freezes nothing, and shortens its leases afterwards', () => {
  const { world, follower, starts, wait, records, isolate } = cluster(3, false);
  const stopped = follower.peer;
  follower.agent.startMs = 11_100;
  stopCleanly(follower, 'restart', 2000);
  while (follower.peer === stopped || follower.peer === undefined) wait(10);
  wait(4000);
  isolate(follower);
  wait(4000);
  world.network.heal();
  wait(3000);
  expect([world.tally.leaseExpiries, starts.length, records()]).toEqual([0, 0, 1]);
  wait(3000);
  expect([world.tally.leaseExpiries, starts.length, records()]).toEqual([0, 0, 0]);
});

test.each(['follower', 'master'] as const)('3 s after a restart, losing the %s costs no more than before', (role) => {
  const { [role]: victim, starts, wait, isolate } = cluster(3, true);
  stopCleanly(victim, 'restart', 5000);
  wait(8200);
  isolate(victim);
  wait(3000);
  expect(starts).toHaveLength(1);
});

test('a machine that is cut off as its peer returns is waited for, also by a new master', () => {
  const { world, master, follower, starts, wait, isolate, records } = cluster(5, false);
  const stoppedAt = world.now;
  stopCleanly(follower, 'restart', 2000);
  while (world.now < stoppedAt + 1000 || master.peer?.state().peers.get(follower.id)?.maintenance) wait(10);
  isolate(follower);
  wait(10_000);
  stopCleanly(master, 'restart', 1000);
  wait(RESTART_LEASE_MS - 15_000);
  expect([starts.length, world.tally.leaseExpiries, world.leader() === master]).toEqual([0, 0, false]);
  wait(stoppedAt + RESTART_LEASE_MS + 2000 - world.now);
  expect([starts.length, records()]).toEqual([1, 0]);
});

test('a machine that is removed while its peer is away is waited for', () => {
  const { world, master, follower, starts, wait } = cluster(3, false);
  stopCleanly(follower, 'restart', 600_000);
  wait(2000);
  world.propose(master, { type: 'peer.remove', nodeId: follower.id });
  wait(RESTART_LEASE_MS - 4000);
  expect([master.peer?.state().peers.size, starts.length]).toEqual([2, 0]);
  wait(4000);
  expect(starts).toHaveLength(1);
});

test('a slot that is scaled away and back while its peer is away is waited for, but a new task is not', () => {
  const { world, master, follower, starts, wait, taskOn } = cluster(3, false);
  const { taskId, spec } = taskOn(follower);
  stopCleanly(follower, 'restart', 600_000);
  for (const replicas of [0, 1]) {
    wait(2000);
    world.propose(master, { type: 'task.update', taskId, spec: { ...spec, replicas } });
  }
  world.submit(master, makeSpec('new', true, 1, '1h'));
  wait(30_000);
  expect(starts).toHaveLength(1);
  wait(15_000);
  expect(starts).toHaveLength(2);
});

test('a machine that loses power during the restart and is soon back does not wait for the lease', () => {
  const { follower, starts, wait, records } = cluster(3, false);
  stopCleanly(follower, 'restart', 600_000);
  wait(2000);
  follower.powerOff();
  wait(3000);
  follower.powerOn();
  wait(8000);
  expect([starts.length, records()]).toEqual([1, 0]);
});

/** A follower has restarted on a new release 5 s ago, and is still on trial. */
function onTrial(isReplicated: boolean) {
  const site = cluster(3, isReplicated);
  const { world, master, wait } = site;
  const state = () => master.peer?.state() as never;
  const run = (command: object) => {
    world.propose(master, { ...command });
    wait(1000);
  };
  const meta = { by: master.id, at: wallMs(world.wallNow()) };
  const sha256 = '1'.repeat(64);
  const release = { id: '1.0-a', version: '1.0', records: RECORDS_VERSION };
  run(storeFile.create(meta, { sha256, root: 'root', holders: [master.id] }));
  run(startUpgrade.create(meta, { release, files: [{ arch: 'x64', format: 'tar', sha256 }], timeoutMs: 120_000 }));
  const victim = world.machines.find(({ id }) => machinesIn(state(), 'preparing').includes(id)) as Machine;
  const step = { id: latestUpgrade(state())?.id ?? 0, node: victim.id, detail: '' };
  run(setMachine.create(meta, { ...step, from: 'preparing', state: 'restarting' }));
  const stoppedAt = world.now;
  stopCleanly(victim, 'restart', 2000);
  wait(7000);
  const endTrial = () => run(setMachine.create(meta, { ...step, from: 'restarting', state: 'failed' }));
  return { ...site, victim, stoppedAt, endTrial };
}

test.each([false, true])(
  'a crash on trial and its rollback freeze and move nothing (replicated: %s)',
  (isReplicated) => {
    const { world, victim, starts, wait, isolate, records, endTrial } = onTrial(isReplicated);
    // The supervisor exits too, so the machine is declared dead.
    victim.killAgent(10_000);
    isolate(victim);
    wait(10_000);
    world.network.heal();
    wait(3000);
    endTrial();
    wait(2000);
    expect([world.tally.leaseExpiries, starts.length, records()]).toEqual([0, 0, 0]);
  },
);

test('a machine that is cut off on trial is replaced when its restart lease ends', () => {
  const { world, victim, stoppedAt, starts, wait, isolate } = onTrial(true);
  isolate(victim);
  wait(stoppedAt + RESTART_LEASE_MS - 1000 - world.now);
  expect(starts).toHaveLength(0);
  wait(4000);
  expect(starts).toHaveLength(1);
});

test('a trial that outlasts the restart lease freezes nothing', () => {
  const { world, starts, wait, records } = onTrial(true);
  wait(RESTART_LEASE_MS + 10_000);
  expect([world.tally.leaseExpiries, starts.length, records()]).toEqual([0, 0, 0]);
});

test('every invariant holds with planned restarts, changes of master and partitions together', () => {
  const options = { machines: 3, seconds: 200, faultEveryMs: 10_000, tasks: 6, replicated: true };
  const result = runCampaign({ ...options, seed: 'restart-lease', favour: ['troubledRestart'] });
  expect(result.exclusiveRuns).toBeGreaterThan(3);
});

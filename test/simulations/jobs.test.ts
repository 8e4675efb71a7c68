import { expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import { SimJobs } from '#chaos/sim/jobs.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { cancelJob } from '#features/compute/jobs/core/commands.ts';
import { jobs } from '#features/compute/jobs/core/records.ts';
import { rerunJob } from '#features/compute/jobs/core/rerun.ts';
import { isFinished, STRATEGIES } from '#features/compute/jobs/model.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const JOBS = lacks('soak') ? 100 : 2000;
const JOBS_PER_FAULT = JOBS / 10;

test(`${JOBS} jobs succeed once each while masters and workers fail`, { timeout: 600_000 }, async () => {
  const world = makeWorld('jobs', 5, { traced: false });
  const client = new SimJobs(world);
  const rng = world.rngFor('test');
  formCluster(world);
  for (let i = 0; i < JOBS; i++) {
    const tasks = ['a', 'b']
      .slice(rng.int(0, 1))
      .map((name) => ({ name, cpus: rng.int(1, 8), command: `sleep ${rng.next()}` }));
    // An exclusive task brings in the simulator's check that it never runs twice.
    if (i % 10 === 8) Object.assign(tasks[0] ?? {}, { onPartition: 'stop' });
    const document = { name: `j${i}`, tasks };
    await client.submit(document);
    world.run(world.now + 4000 / JOBS_PER_FAULT);
    if (i % JOBS_PER_FAULT !== JOBS_PER_FAULT / 2) continue;
    const round = Math.floor(i / JOBS_PER_FAULT);
    const busiest = world.machines.toSorted((a, b) => b.replicas.size - a.replicas.size)[0];
    const victim = round % 2 === 0 ? world.leader() : busiest;
    if (round % 3 === 2) world.network.partition([world.machines.filter((machine) => machine !== victim)]);
    else victim?.powerOff();
    world.after(3500, () => (round % 3 === 2 ? world.network.heal() : victim?.powerOn()));
    await client.setStrategy(STRATEGIES[round % 4] ?? 'priority');
  }
  for (let i = 0; i < 120 && (await client.list()).filter(isFinished).length < JOBS; i++) world.run(world.now + 1000);
  const views = await client.list();
  expect(views.filter((job) => job.state !== 'succeeded').slice(0, 3)).toEqual([]);
  expect(views).toHaveLength(JOBS);
  expect(views.some((job) => job.history[0]?.outcome === 'lost')).toBe(true);
});

const SEEDS = Array.from({ length: lacks('soak') ? 1 : 20 }, (_, seed) => seed);

test.each(SEEDS)('jobs take turns with shared volumes and in an array under faults, seed %i', async (seed) => {
  const world = makeWorld(`turns-${seed}`, 5, { traced: false });
  const client = new SimJobs(world);
  const rng = world.rngFor('test');
  formCluster(world);
  const names = Array.from({ length: 12 }, (_, i) => `j${i}`);
  for (const name of names) {
    // Each job avoids one machine, so the volumes have to move.
    const constraints = [`node.id!=${rng.pick(world.machines)?.id}`];
    const command = `sleep ${0.5 + 3 * rng.next()}`;
    const document = { name, command, constraints, volumes: ['v:/v'], sharedVolumes: 'v', backup: { every: '500ms' } };
    await client.submit(document);
  }
  const array = { name: 'array', command: 'sleep 2', array: '1-39:2%2' };
  await client.submit(array);
  let mostMembers = 0;
  const starts: { readonly machine: Machine; readonly spec: TaskSpec }[] = [];
  world.observers.add({
    onReplicaRuns: (machine, { spec }) => {
      if (spec.name === 'shared-v') starts.push({ machine, spec });
      const all = machine.peer ? [...jobs.all(machine.peer.state()).values()] : [];
      const members = all.filter((job) => job.submission === 'array' && job.state === 'running');
      mostMembers = Math.max(mostMembers, members.length);
    },
  });
  const cancelled = new Set<string>();
  for (let round = 0; round < 6; round++) {
    world.run(world.now + rng.int(500, 3000));
    const earlier = starts.length;
    for (let i = 0; i < 300 && starts.length === earlier; i++) world.run(world.now + 100);
    const holder = starts[earlier];
    const victim = round % 3 === 2 ? world.leader() : holder?.machine;
    if (round % 2 === 0) world.network.partition([world.machines.filter((machine) => machine !== victim)]);
    else victim?.powerOff();
    // The holder that is cut off does not hear of this, and writes until its lease ends.
    if (round % 4 === 0 && holder?.spec.job) {
      cancelled.add(holder.spec.job);
      client.propose(cancelJob, { name: holder.spec.job });
    }
    world.run(world.now + rng.int(1000, 8000));
    if (round % 2 === 0) world.network.heal();
    else victim?.powerOn();
  }
  const settle = async (): Promise<string[]> => {
    world.run(world.now + 5000);
    for (let i = 0; i < 200 && (await client.list()).filter(isFinished).length < 32; i++) world.run(world.now + 1000);
    return (await client.list()).filter(({ state }) => state !== 'succeeded').map(({ name }) => name);
  };
  const unsuccessful = await settle();
  expect(unsuccessful.filter((name) => !cancelled.has(name))).toEqual([]);
  for (const name of unsuccessful) client.propose(rerunJob, { name, failedOnly: true, requestId: name });
  expect(await settle()).toEqual([]);
  expect(await client.list()).toHaveLength(32);
  expect([mostMembers, new Set(starts.map(({ machine }) => machine)).size > 1]).toEqual([2, true]);
});

import { expect, test } from 'vitest';
import { formCluster, makeWorld } from '../../../src/chaos/sim/campaign.ts';
import { SimJobs } from '../../../src/chaos/sim/jobs.ts';
import { isFinished, STRATEGIES } from '../../../src/features/jobs/model.ts';
import { lacks } from '../../fixtures/prerequisites.ts';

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
  const jobs = await client.list();
  expect(jobs.filter((job) => job.state !== 'succeeded').slice(0, 3)).toEqual([]);
  expect(jobs).toHaveLength(JOBS);
  expect(jobs.some((job) => job.history[0]?.outcome === 'lost')).toBe(true);
});

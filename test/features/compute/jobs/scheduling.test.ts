import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { checkStatePair } from '#core/state/catalog.ts';
import { dumpState, restoreState } from '#core/state/snapshot.ts';
import { cancelJob, configureScheduler, removeJob } from '#features/compute/jobs/core/commands.ts';
import { separateCores, tasksOn } from '#features/compute/jobs/core/cores.ts';
import { indexOf, jobs } from '#features/compute/jobs/core/records.ts';
import { rerunJob } from '#features/compute/jobs/core/rerun.ts';
import { resizeTask } from '#features/compute/jobs/core/resize.ts';
import { STRATEGIES } from '#features/compute/jobs/model.ts';
import type { Command } from '#model/commands.ts';
import { nodeId, taskId } from '#model/ids.ts';
import { assign, close, submit } from '#test/core/state/fixtures.ts';
import { Bed, MEMORY_BYTES } from './bed.ts';

const tasksOf = (...sizes: number[]) => sizes.map((cpus, i) => ({ name: `t${i}`, cpus }));

test.each([
  ['first-fit', [10, 50, 20, 30, 60], [21, 41, 11, 42], 'n2 n5 n2 -'],
  ['best-fit', [10, 50, 20, 30, 60], [21, 41, 11, 42], 'n4 n2 n3 n5'],
  ['first-fit-decreasing', [10, 50, 20, 30, 60], [21, 41, 11, 42], 'n4 n5 n3 n2'],
  ['best-fit-decreasing', [10, 50, 20, 30, 60], [21, 41, 11, 42], 'n4 n5 n5 n2'],
  ['first-fit', [10, 10, 10, 10], [2, 5, 4, 7, 1, 3, 8], 'n1 n1 n2 n3 n1 n2 n4'],
  ['best-fit', [10, 10, 10, 10], [2, 5, 4, 7, 1, 3, 8], 'n1 n1 n2 n3 n1 n3 n4'],
  ['first-fit-decreasing', [10, 10, 10, 10], [2, 5, 4, 7, 1, 3, 8], 'n1 n3 n3 n2 n3 n2 n1'],
] as const)('%s on %j places %j', (strategy, cores, sizes, expected) => {
  const bed = new Bed(cores, { strategy });
  for (const [i, cpus] of sizes.entries()) bed.submit(`j${i}`, { cpus });
  bed.tick();
  expect(sizes.map((_, i) => bed.view(`j${i}`).tasks[0]?.node ?? '-').join(' ')).toBe(expected);
});

test('node-pinned takes the named machine and cores, and a switch of strategy keeps the queue', () => {
  const bed = new Bed([4, 4], { strategy: 'node-pinned' });
  bed.submit('a', { node: 'n2', cpuset: '1-2' });
  bed.submit('b', { node: 'n2', cpuset: '2' });
  bed.submit('free');
  bed.tick();
  expect(bed.view('a').tasks[0]).toMatchObject({ node: 'n2', cpuset: '1,2' });
  expect(bed.view('b').reason).toContain('n2: core 2 is taken');
  expect(bed.view('free').reason).toContain('needs a node');
  bed.command(configureScheduler, { strategy: 'first-fit' });
  bed.tick();
  expect(bed.states('b', 'free')).toBe('queued running');
});

test.each([
  [29_000, 'queued running'],
  [31_000, 'running queued'],
])('priority 3 against a wait of %i ms', (waited, expected) => {
  const bed = new Bed([1], { strategy: 'priority' });
  bed.submit('old');
  bed.now += waited;
  bed.submit('urgent', { priority: 3 });
  bed.tick();
  expect(bed.states('old', 'urgent')).toBe(expected);
});

test('new jobs wait for their batch, and admitted ones start as soon as there is room', () => {
  const bed = new Bed([1], { waitTimeMs: 1000 });
  bed.submit('a', { array: 2 });
  bed.tick(0);
  bed.tick(999);
  expect(bed.states('a.0')).toBe('queued');
  bed.tick(1);
  bed.finish('a.0');
  bed.tick(1);
  expect(bed.states('a.0', 'a.1')).toBe('succeeded running');
});

test('a job is placed whole, and one that can never fit blocks nobody', () => {
  const bed = new Bed([7, 7], { strategy: 'first-fit', reserveAfterMs: 0 });
  bed.submit('huge', { tasks: tasksOf(4, 4, 4) });
  bed.submit('tight', { tasks: tasksOf(3, 3, 2, 2, 2, 2) });
  bed.tick();
  expect(bed.view('huge').reason).toContain('no machine could ever hold it');
  expect([bed.states('tight'), bed.state.tasks.size]).toEqual(['running', 6]);
});

test.each(STRATEGIES)('%s: small jobs backfill until the large one has waited long enough', (strategy) => {
  const bed = new Bed([2], { strategy });
  bed.submit('first', { node: 'n1' });
  bed.tick();
  bed.submit('large', { cpus: 2, node: 'n1' });
  bed.submit('small', { array: 100, node: 'n1' });
  bed.tick();
  expect(bed.states('large', 'small.0')).toBe('queued running');
  while (bed.states('large') === 'queued' && bed.now < 60_000) {
    bed.finish([...indexOf(bed.state).running.keys()][0] ?? '');
    bed.tick(1000);
  }
  expect(bed.now).toBe(11_200);
});

test('a waiting service comes first, and wins a race for the same cores', () => {
  const bed = new Bed([2]);
  bed.submit('a');
  const inFlight = bed.decide();
  bed.run(submit('db', { runtime: 'process', image: '', cpus: 2 }));
  expect(bed.decide()).toEqual([]);
  for (const command of inFlight) bed.run(command);
  bed.run(assign('db', 0, 1, 'n1'));
  expect(bed.view('a')).toMatchObject({ state: 'queued', history: [{ outcome: 'requeued' }] });
});

test('a moved task gets free cores of its new machine', () => {
  const bed = new Bed([1, 2]);
  bed.submit('a', { array: 2 });
  bed.tick();
  bed.run(close(bed.taskId('a.0'), 0, 1));
  bed.run(assign(bed.taskId('a.0'), 0, 2, 'n2'));
  expect(bed.view('a.0').tasks[0]).toMatchObject({ node: 'n2', cpuset: '1' });
});

test('a moved task that wins a race takes the cores of the job that gives way', () => {
  const bed = new Bed([1, 1]);
  bed.submit('a', { array: 2 });
  bed.tick();
  bed.run(close(bed.taskId('a.0'), 0, 1));
  bed.run(assign(bed.taskId('a.0'), 0, 2, 'n2'));
  expect([bed.view('a.0').tasks[0]?.cpuset, bed.states('a.1')]).toEqual(['0', 'queued']);
});

test('pinned services are kept off the cores of jobs', () => {
  const replicas = [{ cpus: 1, cpuset: [3] }, { cpus: 2 }, { cpus: 1, cpuset: [3] }, { cpus: 0.5 }];
  expect(
    separateCores(
      replicas.map((one) => ({ ...one, memoryBytes: 0 })),
      5,
    ),
  ).toEqual([[3], [2, 4], [1], undefined]);
});

test('no core or byte is promised twice, even by stale plans, and the index equals a rebuilt one', async () => {
  const step = fc.record({
    action: fc.constantFrom(
      'submit',
      'submit',
      'plan',
      'apply',
      'apply',
      'finished',
      'failed',
      'cancel',
      'remove',
      'rerun',
      'resize',
      'switch',
    ),
    n: fc.nat(1000),
    sizes: fc.array(fc.constantFrom(0.5, 1, 1, 2, 3), { minLength: 1, maxLength: 3 }),
  });
  const cores = [2, 4, 3];
  const capacities = Object.fromEntries(cores.map((cpus, i) => [`n${i + 1}`, { cpus, memoryBytes: MEMORY_BYTES }]));
  let mostTasks = 0;
  const property = fc.property(fc.array(step, { minLength: 40, maxLength: 80 }), (steps) => {
    const bed = new Bed(cores);
    const { state } = bed;
    const plans: Command[][] = [];
    for (const [i, { action, n, sizes }] of steps.entries()) {
      const name = [...jobs.all(state).keys()][n % jobs.all(state).size] ?? 'none';
      const extra = [
        { array: 2 },
        { dependsOn: [name] },
        { tasks: [{ name: 't', cpuset: String(n % 4) }] },
        { array: '1-5:2%1' },
      ][n % 7];
      if (action === 'submit')
        bed.submit(`j${i}`, { tasks: tasksOf(...sizes), memory: `${n % 600}m`, retries: n % 2, ...extra });
      else if (action === 'plan') plans.push(bed.decide(n));
      else if (action === 'apply') for (const command of plans.pop() ?? bed.decide(n)) bed.run(command);
      else if (action === 'cancel') bed.command(cancelJob, { name });
      else if (action === 'remove') bed.command(removeJob, { name, force: true });
      else if (action === 'rerun') bed.command(rerunJob, { name, failedOnly: false, requestId: `r${i}` });
      else if (action === 'switch') bed.command(configureScheduler, { strategy: STRATEGIES[n % 6] ?? 'priority' });
      else if (action === 'resize')
        bed.command(resizeTask, {
          taskId: taskId(bed.taskId(name)),
          capacities,
          cpus: sizes[0] ?? 1,
          memoryBytes: n << 20,
        });
      else bed.finish(name, action, n % 2);
      mostTasks = Math.max(mostTasks, state.tasks.size);
      for (const [node, { cpus }] of Object.entries(capacities)) {
        const specs = tasksOn(state, nodeId(node)).map((task) => task.spec);
        const pinned = new Set(specs.flatMap((spec) => spec.cpuset ?? []).filter((core) => core < cpus));
        expect(pinned.size).toBe(specs.reduce((sum, spec) => sum + Math.floor(spec.cpus), 0));
        expect(specs.reduce((sum, spec) => sum + spec.cpus, 0)).toBeLessThanOrEqual(cpus);
        expect(specs.reduce((sum, spec) => sum + spec.memoryBytes, 0)).toBeLessThanOrEqual(MEMORY_BYTES);
      }
    }
    const pairs = [...dumpState(state)];
    expect(pairs.map(({ key, value }) => checkStatePair(key, value, state.catalog)).filter(({ ok }) => !ok)).toEqual(
      [],
    );
    const restored = restoreState(pairs, state.applied, state.catalog);
    expect(indexOf(restored)).toEqual(indexOf(state));
    expect(restored.tasks).toEqual(state.tasks);
  });
  await fc.assert(property, { seed: 1, numRuns: 40, endOnFailure: true });
  expect(mostTasks).toBeGreaterThan(5);
});

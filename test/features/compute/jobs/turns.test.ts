import { expect, test } from 'vitest';
import { taskNamed } from '#core/state/task-named.ts';
import { addSchedule, cancelJob, removeJob } from '#features/compute/jobs/core/commands.ts';
import { jobs } from '#features/compute/jobs/core/records.ts';
import { parseJobDocument } from '#features/compute/jobs/document.ts';
import { arrayIndices, parseArray } from '#features/compute/jobs/model/array.ts';
import { type Draft, START } from '#test/core/state/fixtures.ts';
import { Bed, parsed } from './bed.ts';

const SHARED = { volumes: ['state:/s'], sharedVolumes: 'state' };
const holder = (bed: Bed, name = 'state') => taskNamed(bed.state, `shared-${name}`);

/** Does the master's part for a shared task, and ends its run. */
function complete(bed: Bed, outcome = 'finished', name = 'state'): void {
  const task = holder(bed, name);
  const key = { taskId: task?.id, slot: 0, generation: { epoch: 1, g: (task?.slots[0]?.generation.g ?? 0) + 1 } };
  expect(bed.run({ type: 'slot.assign', ...key, node: 'n1', reason: '', evidence: [] } as unknown as Draft).ok).toBe(
    true,
  );
  expect(bed.run({ type: 'slot.end', ...key, outcome, exitCode: 0, error: '' } as Draft).ok).toBe(true);
}

test('jobs with shared volumes take turns in one task, which outlives them', () => {
  const bed = new Bed([8]);
  bed.submit('a', SHARED);
  bed.submit('b', { ...SHARED, array: 2, cpus: 2 });
  bed.submit('own', { volumes: SHARED.volumes });
  bed.tick();
  expect(bed.states('a', 'b.0', 'b.1', 'own')).toBe('running queued queued running');
  expect(bed.view('b.1').reason).toBe('waits for the shared volumes state, which job a uses');
  complete(bed);
  bed.tick();
  expect(bed.command(removeJob, { name: 'a', force: false }).ok).toBe(true);
  expect(bed.states('b.0', 'b.1')).toBe('running queued');
  expect(bed.view('b.0').reason).toContain('until the shared volumes state are released');
  expect(holder(bed)).toMatchObject({ desired: 'running', spec: { job: 'b.0', env: { TASKORG_ARRAY_INDEX: '0' } } });
  bed.command(removeJob, { name: 'b', force: true });
  expect(holder(bed)?.desired).toBe('stopped');
});

test('starts that two leaders planned cannot both take a turn', () => {
  for (const fields of [SHARED, { array: '0-1%1' }]) {
    const bed = new Bed([8]);
    bed.submit('a', { array: 2, ...fields });
    const [start] = bed.decide() as unknown as [{ body: { job: object } }];
    const other = { ...start, body: { ...start.body, job: { ...start.body.job, name: 'a.1' } } };
    expect([start, other].map((one) => bed.run(one as unknown as Draft).ok)).toEqual([true, false]);
  }
});

test('cancelling a job that waits for its retry leaves the next job running', () => {
  const bed = new Bed([2]);
  bed.submit('a', { ...SHARED, retries: 1, retryDelay: '1h' });
  bed.submit('b', SHARED);
  bed.tick();
  complete(bed, 'failed');
  bed.tick();
  bed.command(cancelJob, { name: 'a' });
  expect([bed.states('a', 'b'), holder(bed)?.desired]).toEqual(['cancelled running', 'running']);
});

test("the next job is not judged by the previous job's replica", () => {
  const bed = new Bed([1]);
  bed.submit('a', SHARED);
  bed.submit('b', SHARED);
  bed.tick();
  complete(bed, 'failed');
  const { generation } = holder(bed)?.slots[0] ?? {};
  const replicas = [
    { taskId: holder(bed)?.id, generation, state: 'failed', startedAt: null, error: 'no such command' },
  ];
  Object.assign(bed.facts.get('n1') ?? {}, { copies: replicas });
  bed.tick();
  bed.tick();
  expect(bed.states('b')).toBe('running');
});

test('the shared task is removed only with its data, and only between jobs', () => {
  const bed = new Bed([1]);
  bed.submit('a', SHARED);
  bed.tick();
  const remove = (data: object) => bed.run({ type: 'task.remove', taskId: holder(bed)?.id, ...data } as Draft);
  expect(remove({ data: true })).toMatchObject({ reason: expect.stringContaining('job a uses') });
  complete(bed);
  expect(remove({})).toMatchObject({ reason: expect.stringContaining('volume rm shared-state') });
  expect(remove({ data: true }).ok).toBe(true);
});

test('a job never takes over another task, one that was started by hand, or the volumes of another runtime', () => {
  const bed = new Bed([4]);
  bed.submit('shared-taken');
  bed.submit('a', SHARED);
  bed.tick();
  expect(bed.submit('b', { ...SHARED, sharedVolumes: 'taken' })).toMatchObject({ code: 'refused' });
  expect(bed.submit('b', { ...SHARED, image: 'alpine' })).toMatchObject({ reason: expect.stringContaining('process') });
  complete(bed);
  bed.run({ type: 'task.desire', taskId: holder(bed)?.id, desired: 'running', restart: false } as Draft);
  bed.submit('b', SHARED);
  bed.tick();
  expect(bed.view('b')).toMatchObject({ state: 'queued', reason: expect.stringContaining('stop shared-state') });
});

test.each([
  [{}, ['shared-job']],
  // As a release stored it.
  [{ sharedVolumes: false }, ['job-231114221320', 'job-231114221400']],
])('the firings of a schedule with %j run in the tasks %j', (fields, names) => {
  const bed = new Bed([4]);
  const { spec, timetable } = parsed({ command: 'true', volumes: ['state:/s'], schedule: '* * * * *', ...fields });
  if (timetable) bed.command(addSchedule, { spec, requestId: 'r', timetable, nextAt: START, lastJob: null, note: '' });
  for (const ms of [100, 40_000, 100]) bed.tick(ms);
  expect([jobs.all(bed.state).size, [...bed.state.taskNames.keys()]]).toEqual([2, names]);
});

test.each([
  [{ sharedVolumes: 'a' }, 'needs a volume'],
  [{ ...SHARED, backup: 'off' }, 'backup: off'],
  [{ ...SHARED, onPartition: 'keep' }, 'onPartition: stop'],
  [{ ...SHARED, replication: 'sync' }, 'replication'],
  [{ ...SHARED, tasks: [{ name: 'a' }, { name: 'b' }] }, 'another task of the job'],
  [{ labels: { 'task-org.shared-volumes': 'a' } }, 'is reserved'],
])('%j is refused', (fields, message) => {
  expect(JSON.stringify(parseJobDocument({ command: 'true', ...fields }, 'job'))).toContain(message);
});

test.each([
  ['1,3,5', [1, 3, 5]],
  ['0-10:5', [0, 5, 10]],
  ['0-15:4', [0, 4, 8, 12]],
  ['7, 1-3,2-6:2 %2', [1, 2, 3, 4, 6, 7]],
  ['3%2', [0, 1, 2]],
  ['5-5', [5]],
])('the array %s has the indices %j', (array, indices) => {
  const { spec } = parsed({ command: 'true', array });
  expect(spec.array && [spec.array.count, arrayIndices(spec.array)]).toEqual([indices.length, indices]);
});

test('the released forms of an array are stored as before', () => {
  const stored = [3, '3', '08-10'].map((array) => parsed({ command: 'true', array }).spec.array);
  expect(stored).toStrictEqual([0, 0, 8].map((first) => ({ first, count: 3 })));
});

test.each(['', '0', '5-1', '1-5:0', '1:2', '1,', '1-3%0', '1-3%', '1%2%3', '-1', '1.5', '1,000', '0-999999', '1 3'])(
  "the array '%s' is refused",
  (text) => expect(parseArray(text, 10_000)).toMatch(/^expected/),
);

test('an array runs no more than its limit, and holds no other job back', () => {
  const bed = new Bed([8]);
  bed.submit('a', { array: '1-9999:2%2' });
  bed.submit('b', { array: 3 });
  expect(bed.decide().map((command) => bed.run(command).ok)).toEqual([true, true, true, true, true]);
  expect(bed.states('a.1', 'a.2', 'a.3', 'a.5', 'b.2')).toBe('running gone running queued running');
  expect(bed.view('a.9999').reason).toBe('waits for its turn: the array runs at most 2 at once');
  expect(taskNamed(bed.state, 'a.3')?.spec.env.TASKORG_ARRAY_INDEX).toBe('3');
  expect(bed.decide()).toEqual([]);
  bed.finish('a.1');
  bed.tick();
  expect(bed.states('a.5', 'a.7')).toBe('running queued');
});

import { expect, test } from 'vitest';
import { cancelJob, removeJob } from '#features/compute/jobs/core/commands.ts';
import { jobs } from '#features/compute/jobs/core/records.ts';
import { rerunJob } from '#features/compute/jobs/core/rerun.ts';
import { attemptsOf } from '#features/compute/jobs/core/why.ts';
import type { JobRecord } from '#features/compute/jobs/model.ts';
import { Bed } from './bed.ts';

const rerun = (bed: Bed, name: string, requestId = 'r', failedOnly = false) =>
  bed.command(rerunJob, { name, failedOnly, requestId });
const attempts = (bed: Bed, name: string): string[] =>
  attemptsOf(bed.state, jobs.get(bed.state, name) as JobRecord).map(
    ({ attempt, outcome, machines }) => `${attempt} ${outcome} ${machines}`,
  );

test('a rerun is a further attempt with all its retries, and counts once', () => {
  const bed = new Bed([1], { retentionMs: 1000 });
  bed.submit('a', { retries: 1, retryDelay: '0s' });
  expect(rerun(bed, 'a')).toMatchObject({ reason: expect.stringContaining('has not finished') });
  const run = (outcome: 'finished' | 'failed', afterMs = 100): void => {
    bed.tick(afterMs);
    bed.finish('a', outcome);
  };
  run('failed');
  run('failed');
  expect(rerun(bed, 'a').ok).toBe(true);
  expect(bed.decide(5000).map((command) => 'name' in command && command.name)).toEqual(['job.start']);
  run('failed');
  run('finished');
  expect(rerun(bed, 'a').ok).toBe(true);
  expect(attempts(bed, 'a')).toEqual(['1 failed n1', '2 failed n1', '3 failed n1', '4 succeeded n1']);
  rerun(bed, 'a', 'again');
  bed.command(cancelJob, { name: 'a' });
  expect(attempts(bed, 'a').slice(-2)).toEqual(['4 succeeded n1', '4 cancelled ']);
});

test('a rerun takes one member, the failed ones or a whole array', () => {
  const bed = new Bed([3], { maxQueued: 3 });
  const states = (): string => bed.states('a.1', 'a.3', 'a.5');
  const runAll = (): void => {
    bed.tick();
    for (const name of ['a.1', 'a.3', 'a.5']) bed.finish(name);
  };
  bed.submit('a', { array: '1,3,5' });
  bed.tick();
  bed.finish('a.1');
  bed.finish('a.3', 'failed');
  rerun(bed, 'a', 'failed', true);
  expect(states()).toBe('succeeded queued running');
  runAll();
  rerun(bed, 'a.5', 'one');
  expect(states()).toBe('succeeded succeeded queued');
  runAll();
  bed.submit('other');
  expect(rerun(bed, 'a', 'all')).toMatchObject({ code: 'limit' });
  bed.command(cancelJob, { name: 'other' });
  rerun(bed, 'a', 'all');
  expect(states()).toBe('queued queued queued');
});

test('dependents are rerun after their dependency, and wait for its new result', () => {
  const bed = new Bed([2]);
  bed.submit('a');
  bed.submit('b', { dependsOn: ['a'] });
  bed.tick();
  bed.finish('a', 'failed');
  bed.tick();
  expect(rerun(bed, 'b')).toMatchObject({ reason: 'its dependency a did not succeed; rerun that first' });
  rerun(bed, 'a');
  expect(bed.states('a', 'b')).toBe('queued cancelled');
  rerun(bed, 'b');
  bed.tick();
  expect(bed.view('b').reason).toBe('waits for job a');
  bed.finish('a');
  bed.tick();
  expect(rerun(bed, 'a', 'early')).toMatchObject({ reason: expect.stringContaining('running job b depends') });
  bed.finish('b');
  bed.command(removeJob, { name: 'a', force: false });
  bed.submit('a', { dependsOn: ['b'] }, 'namesake');
  expect(rerun(bed, 'b', 'again')).toMatchObject({ reason: expect.stringContaining('has been removed') });
});

test('the history names no machines in a log from before records version 9', () => {
  const bed = new Bed([1], {}, 8);
  bed.submit('a', { retries: 1 });
  bed.tick();
  bed.finish('a', 'failed');
  expect(Object.keys(bed.view('a').history[0] ?? {})).toEqual(['attempt', 'outcome', 'reason', 'at']);
});

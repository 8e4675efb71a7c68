import { expect, test } from 'vitest';
import { addSchedule, cancelJob, removeJob } from '#features/compute/jobs/core/commands.ts';
import { jobs, schedules } from '#features/compute/jobs/core/records.ts';
import { type Draft, end, START, update } from '#test/core/state/fixtures.ts';
import { Bed, parsed } from './bed.ts';

function report(bed: Bed, name: string, fact: object): void {
  const replicas = [{ taskId: bed.taskId(name), generation: { epoch: 1, g: 1 }, ...fact }];
  Object.assign(bed.facts.get(bed.view(name).tasks[0]?.node ?? '') ?? {}, { copies: replicas });
}

test('a failed task ends its siblings, and the job is retried after its delay', () => {
  const bed = new Bed([2]);
  bed.submit('a', { retries: 1, tasks: [{ name: 'x' }, { name: 'y' }] });
  bed.tick();
  bed.finish('a', 'failed');
  bed.tick(999);
  expect([bed.states('a'), bed.state.tasks.size]).toEqual(['queued', 0]);
  bed.tick(1);
  bed.finish('a', 'failed', 1);
  expect(bed.view('a')).toMatchObject({
    state: 'failed',
    attempts: 2,
    exitCode: 1,
    tasks: [{ state: 'stopped' }, { state: 'failed' }],
  });
});

test('a dead or rebooted machine is a loss, and the result of a lost attempt is ignored', () => {
  const bed = new Bed([1, 1]);
  bed.submit('a', { lossRetries: 1 });
  bed.tick();
  const first = bed.taskId('a');
  bed.members.set('n1', { status: 'dead' });
  bed.tick();
  bed.tick();
  expect(bed.run(end(first, 0, 1)).ok).toBe(false);
  bed.run({ ...end(bed.taskId('a'), 0, 1, 'failed'), run: { startedAt: START, interrupted: true } } as Draft);
  expect(bed.view('a')).toMatchObject({ state: 'lost', history: [{ outcome: 'lost', reason: 'n1 is dead' }] });
});

test('a machine whose agent is down is a loss after membership.agentDown', () => {
  const bed = new Bed([1, 1]);
  bed.agentDownMs = 20_000;
  bed.submit('a', { lossRetries: 0 });
  bed.tick();
  bed.members.set('n1', { status: 'agent-down', since: bed.now });
  bed.tick(19_000);
  expect(bed.view('a').state).toBe('running');
  bed.tick(1000);
  expect(bed.view('a')).toMatchObject({ state: 'lost', reason: 'n1 has had no agent for 20 s' });
});

test('the time limit counts from the start, not from the placement', () => {
  const bed = new Bed([1]);
  bed.submit('a', { timeLimit: '1s' });
  bed.tick();
  bed.tick(5000);
  report(bed, 'a', { state: 'running', startedAt: START + bed.now });
  bed.tick(900);
  expect(bed.states('a')).toBe('running');
  bed.tick();
  expect(bed.states('a')).toBe('timed-out');
});

test('a job that cannot start tries the other machine, then fails', () => {
  const bed = new Bed([1, 1]);
  bed.submit('a');
  for (const expected of ['queued', 'failed']) {
    bed.tick();
    report(bed, 'a', { state: 'failed', startedAt: null, error: 'command not found' });
    bed.tick();
    expect(bed.states('a')).toBe(expected);
  }
  expect(bed.view('a').reason).toBe('could not start on n2: command not found');
});

test('dependencies wait for a whole array, and keep it from being pruned', () => {
  const bed = new Bed([4], { retentionMs: 1000 });
  expect(bed.submit('early', { dependsOn: ['a'] })).toMatchObject({ code: 'not_found' });
  bed.submit('a', { array: '1-2' });
  bed.submit('strict', { dependsOn: ['a'] });
  bed.submit('always', { dependsOn: [{ job: 'a', condition: 'finished' }] });
  bed.tick();
  bed.finish('a.1');
  bed.tick();
  expect(bed.view('strict').reason).toBe('waits for job a');
  bed.command(cancelJob, { name: 'a.2' });
  bed.tick(5000);
  expect(bed.states('a.1', 'strict', 'always')).toBe('succeeded cancelled running');
  expect(bed.command(removeJob, { name: 'a', force: true }).ok).toBe(false);
  bed.finish('always');
  bed.tick(999);
  expect(bed.states('a.1', 'always')).toBe('gone succeeded');
});

test('a repeated request is one job, and a full queue is busy', () => {
  const bed = new Bed([1], { maxQueued: 2 });
  expect([bed.submit('a').ok, bed.submit('a').ok]).toEqual([true, true]);
  expect(bed.submit('a', {}, 'other')).toMatchObject({ code: 'name_in_use' });
  expect(bed.submit('b', { array: 2 })).toMatchObject({ code: 'limit' });
  expect(jobs.all(bed.state).size).toBe(1);
});

test('a firing that two leaders propose counts once, and missed firings are merged', () => {
  const bed = new Bed([1]);
  const timetable = { cron: '* * * * *', timezone: 'UTC', overlap: 'skip' } as const;
  bed.command(addSchedule, {
    spec: parsed({ command: 'true' }).spec,
    requestId: 'r',
    timetable,
    nextAt: START,
    lastJob: null,
    note: '',
  });
  expect([...bed.decide(600_000), ...bed.decide()].map((command) => bed.run(command).ok)).toEqual([true, false]);
  bed.tick(60_000);
  expect([...jobs.all(bed.state).keys()]).toEqual(['job-231114221320']);
  expect(schedules.get(bed.state, 'job')?.note).toContain('has not finished');
});

test("a running job's task cannot be replaced or scaled", () => {
  const bed = new Bed([1]);
  bed.submit('a');
  bed.tick();
  expect(bed.run(update(bed.taskId('a'), { replicas: 2 }))).toMatchObject({
    reason: expect.stringContaining('running job a'),
  });
});

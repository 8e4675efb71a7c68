import { expect, test } from 'vitest';
import { nextFiring } from '#features/compute/jobs/model/cron.ts';
import { parseJobDocument } from '#features/compute/jobs/document.ts';
import { reportHtml } from '#features/compute/jobs/model/report-html.ts';
import { buildReport, reportCsv } from '#features/compute/jobs/model/report.ts';
import { planStress, STRESS_DEFAULTS, type StressOptions } from '#features/compute/jobs/model/stress.ts';
import { lastLines } from '#stored/job-output.ts';
import { Bed, parsed } from './bed.ts';
import { swarmJob } from './sample.ts';

test("RESTfulSwarm's document is read as it stands", () => {
  const fields = {
    command: 'sleep 1',
    node: 'n2',
    cpuset_cpus: '2,3',
    environment: { A: 1 },
    volumes: { data: { bind: '/data', mode: 'ro' } },
  };
  expect(parsed(swarmJob('alpine', fields)).spec.tasks[0]?.spec).toMatchObject({
    name: 'task1',
    command: [],
    args: ['sleep', '1'],
    cpus: 2,
    cpuset: [2, 3],
    memoryBytes: 10 << 20,
    env: { A: '1' },
    constraints: ['node.name==n2'],
    ports: [{ container: 3000, host: 3000, protocol: 'tcp' }],
    volumes: [{ name: 'data', path: '/data', readOnly: true }],
  });
});

test.each([
  [swarmJob('alpine', { mem_limit: 'much' }, 'j'), 'job_info.tasks.j_task1.mem_limit'],
  [swarmJob('alpine', { cpuset_cpus: '0' }, 'j'), 'job_info.tasks.j_task1.cpuset_cpus'],
  [{ command: 'x', array: '5-1' }, 'array'],
  [{ command: 'x', replicas: 2 }, 'replicas'],
  [{ command: 'x', schedule: '61 * * * *' }, 'schedule'],
  [{ command: 'x', schedule: '@daily', timezone: 'Mars/Base' }, 'timezone'],
  [{ command: 'x', name: 'n'.repeat(62), array: 2 }, 'name'],
  [{ command: 'x', tasks: [{ name: 'a' }, { name: 'a' }] }, 'tasks[1].name'],
  [null, ''],
])('wrong document %# names its field', (document, path) => {
  expect(parseJobDocument(document, 'job')).toMatchObject({ ok: false, issues: [{ path }] });
});

test.each(['2026-03-28', '2026-10-24'])('a daily schedule fires once a day across the clock change after %s', (day) => {
  let at = Date.parse(day);
  const days = [0, 1, 2].map(() => {
    at = nextFiring({ cron: '30 2 * * *', timezone: 'Europe/Paris' }, at) ?? 0;
    return Math.floor((at - Date.parse(day)) / 86_400_000);
  });
  expect(days).toEqual([0, 1, 2]);
});

test('stress patterns have their shape, repeat by seed, and are bounded', () => {
  const plan = (options: Partial<StressOptions>) =>
    planStress({ ...STRESS_DEFAULTS, pattern: 'steady', name: 's', seed: '1', ...options }).map(
      ({ atMs }) => atMs / 1000,
    );
  expect(plan({ rate: 0.5 })).toEqual([1, 3, 5, 7, 9]);
  expect(plan({ pattern: 'incremental', durationMs: 3000 })).toEqual([0, 1, 1, 2, 2, 2]);
  expect(plan({ rate: 1e9, maxJobs: 7 })).toHaveLength(7);
  for (const pattern of ['bursty', 'random'] as const) {
    expect(plan({ pattern, rate: 2, durationMs: 2e6, maxJobs: 1e4 }).length / 4000).toBeCloseTo(1, 1);
    expect(plan({ pattern })).toEqual(plan({ pattern }));
    expect(plan({ pattern })).not.toEqual(plan({ pattern, seed: '2' }));
  }
});

test('the report has the times and the utilisation, and keeps text as text', () => {
  const bed = new Bed([2]);
  bed.submit('a');
  bed.tick(1000);
  bed.now += 3000;
  bed.finish('a');
  const report = buildReport(
    [{ ...bed.view('a'), reason: '=1,"2"' }],
    new Map([
      ['n1', 2],
      ['<b>', 2],
    ]),
  );
  expect(report.strategies[0]?.utilisation).toBeCloseTo(3 / 16);
  expect(report.strategies[0]?.heatMap[0]?.shares.slice(14, 16)).toEqual([0, 0.5]);
  expect(reportCsv(report)).toContain(`,1000,3000,4000,"'=1,""2"""\r\n`);
  expect(reportHtml(report)).not.toMatch(/<b>|NaN|https?:/);
});

test.each([
  [0, ''],
  [1, 'cd\n'],
  [2, 'b\ncd\n'],
  [9, 'a\nb\ncd\n'],
])('the last %i lines of saved output', (lines, expected) => {
  const frames = ['a\nb\nc', 'd\n'].map((text) => ({ kind: 1 as const, body: Buffer.from(text) }));
  expect(Buffer.concat(lastLines(frames, lines).map(({ body }) => body)).toString()).toBe(expected);
});

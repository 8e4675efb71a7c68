import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { JobAccepted, JobDetail, JobPage } from '#features/compute/jobs/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(2, 0, PATIENT_LEASES);
  await until('jobs are available', WAIT_MS, () => cluster.call(1, 'PUT', '/v1/scheduler', { waitTimeMs: 10 }));
});
afterAll(() => cluster?.dispose());

const submit = (document: object) => cluster.call<JobAccepted>(2, 'POST', '/v1/jobs', document);
const result = (name: string) => cluster.call<JobDetail>(2, 'GET', `/v1/jobs/${name}?waitMs=25000`);
const cli = (line: string, input = '') => cluster.cli(2, line.split(' '), input);

test("the exit code and the output of another machine's job come back", async () => {
  const file =
    'name: three\nnode: node1\nretries: 1\nretryDelay: 0\nenv: {V: 1.10}\ncommand: [sh, -c, "echo $V $TASKORG_ATTEMPT; exit 3"]';
  const connection = `--context default --host unix:${cluster.dataDir(2)}/api.sock`;
  expect(await cli(`job submit - --wait ${connection}`, file)).toMatchObject({ code: 3, stdout: 'three\n' });
  expect(await cli('job logs three')).toEqual({ code: 0, stdout: '1.10 2\n', stderr: '' });
});

test('outcomes are told apart, and a stopped task keeps its output', async () => {
  expect((await submit({ name: 'huge', command: 'true', cpus: 4000 })).warnings[0]).toContain('could ever hold it');
  await submit({ name: 'slow', command: ['sh', '-c', 'echo begun; sleep 1000'], timeLimit: '3s' });
  await submit({ name: 'typo', command: 'no-such-program' });
  await submit({
    name: 'data',
    command: ['sh', '-c', 'test -f d/x || { touch d/x; exit 1; }'],
    volumes: ['d:/d'],
    retries: 1,
    retryDelay: 0,
  });
  await cluster.call(1, 'POST', '/v1/jobs/huge/cancel');
  const ended = await Promise.all(['huge', 'slow', 'typo', 'data'].map(result));
  expect(
    ended.map((job) => job.state),
    JSON.stringify(ended),
  ).toEqual(['cancelled', 'timed-out', 'failed', 'succeeded']);
  expect((await cli('job logs slow')).stdout).toBe('begun\n');
});

test('stress load ends up in the report, and a full queue is busy', async () => {
  expect((await cli('stress steady --rate 5 --duration 1s --run-time 0 --name s --wait')).stdout).toBe(
    's: 5 submitted, 0 busy, 5 succeeded\n',
  );
  await cli(`job report --prefix s- -o ${cluster.dir}`);
  expect(readFileSync(join(cluster.dir, 'report.csv'), 'utf8').match(/succeeded,best-fit/g)).toHaveLength(5);
  const { next } = await cluster.call<JobPage>(2, 'GET', '/v1/jobs?prefix=s-&limit=3');
  expect((await cluster.call<JobPage>(2, 'GET', `/v1/jobs?prefix=s-&after=${next}`)).items).toHaveLength(2);
  await cluster.call(2, 'PUT', '/v1/scheduler', { maxQueued: 1 });
  await expect(submit({ command: 'true', array: 2 })).rejects.toThrow(/503.*"busy"/);
});

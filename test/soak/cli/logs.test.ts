import { statSync } from 'node:fs';
import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3);
});
afterAll(() => cluster.dispose());

const submit = (name: string, script: string, more: object = {}) =>
  cluster.call(1, 'POST', '/v1/tasks', { name, runtime: 'process', command: ['sh', '-c', script], ...more });

test('logs continue across restarts, and outlive the task', async () => {
  const script = 'echo x >> runs; printf "run $(wc -l < runs)"; exit 3';
  await submit('crash', script, { restart: { policy: 'on-failure', maxAttempts: 2 } });
  const followed = await until('it is placed', WAIT_MS, async () => {
    const result = await cluster.cli(2, ['logs', '-f', 'crash']);
    return result.code === 0 && result;
  });
  expect(followed.stdout).toBe('run 1\nrun 2\nrun 3');
  expect(followed.stderr.match(/^--- exited with code 3; restarted on node\d at \S+ ---$/gm)).toHaveLength(2);
  expect((await cluster.cli(3, ['why', 'crash'])).stdout).toMatch(
    /before it exited with code 3 at .*:\n {4}\| run 3\n$/,
  );
  await cluster.call(1, 'DELETE', '/v1/tasks/crash?force=true');
  const [previous, tail] = await Promise.all([
    cluster.cli(1, ['logs', '--previous', 'crash']),
    cluster.cli(1, ['logs', '--tail', '2', 'crash']),
  ]);
  expect([previous.stdout, tail.stdout]).toEqual(['run 2', 'run 2\nrun 3']);
  for (const node of [1, 2, 3]) {
    const dir = join(cluster.dataDir(node), 'logs');
    for (const name of await readdir(dir).catch(() => [])) expect(statSync(join(dir, name)).mode & 0o777).toBe(0o600);
  }
});

test('a chain that fails to start says where to read the error of its removed handler', async () => {
  const handlers = { broken: { command: ['sh', '-c', 'echo no such model >&2; exit 1'] } };
  await cluster.call(1, 'POST', '/v1/chains', { name: 'doomed', handlers });
  const { stderr } = await cluster.cli(1, ['chain', 'start', 'doomed']);
  const [, task = ''] = /see task-org logs ([^\s)]+)/.exec(stderr) ?? [];
  expect(task, stderr).not.toBe('');
  await until('it is removed', WAIT_MS, async () => !(await cluster.cli(1, ['ps', '-a'])).stdout.includes('doomed'));
  expect((await cluster.cli(2, ['logs', task])).stderr).toContain('no such model');
});

test("a job's attempts and a task's last lines outlive their machine", async () => {
  const onThird = { runtime: 'process', constraints: ['node.name==node3'] };
  const burst = 'seq 400000; printf "\\033[2Jattempt $TASKORG_ATTEMPT\\n" >&2; exit 1';
  await submit('ticks', 'while :; do date +%s%3N; sleep 0.05; done', onThird);
  const job = { name: 'burst', command: ['sh', '-c', burst], retries: 1, retryDelay: '0s', ...onThird };
  await cluster.call(1, 'POST', '/v1/jobs', job);
  await until(
    'the ticks are copied',
    WAIT_MS,
    async () => (await cluster.cli(1, ['logs', 'ticks'])).stdout.length > 500,
  );
  expect(await cluster.call(1, 'GET', '/v1/jobs/burst?waitMs=30000')).toMatchObject({ state: 'failed', attempts: 2 });
  const cutAt = Date.now();
  await cluster.kill(3);

  const [ticks, latest, first, why] = await Promise.all([
    cluster.cli(2, ['logs', 'ticks']),
    cluster.cli(2, ['job', 'logs', 'burst']),
    cluster.cli(1, ['job', 'logs', '--attempt', '1', '--tail', '1', 'burst']),
    cluster.cli(1, ['why', 'burst']),
  ]);
  expect(Number(ticks.stdout.trim().split('\n').at(-1))).toBeGreaterThan(cutAt - 3000);
  expect(ticks.stderr).toBe('--- node3 does not answer; its last output may be missing ---\n');
  const written = Array.from({ length: 400_000 }, (_, i) => `${i + 1}\n`).join('');
  expect(latest.stdout.endsWith(written.slice(-(2 ** 20)))).toBe(true);
  expect(latest.stderr).toContain('attempt 2');
  expect(first.stdout + first.stderr).toBe('\u001b[2Jattempt 1\n');
  expect(why.stdout).toContain('    | \\u001b[2Jattempt 2\n');
});

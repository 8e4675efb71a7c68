import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { waitForStack } from '#features/applications/compose/cli/wait.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import { FRAMES_TYPE } from '#services/api/streaming.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// The commands that work on any runtime, against a stack of processes.

let cluster: TestCluster;
let client: ApiClient;
const compose = (...args: string[]) => cluster.cli(1, ['compose', '-p', 'day', ...args]);
const service = (stack: string, name: string, script: string, fields: object = {}) => ({
  name: `${stack}-${name}`,
  service: name,
  stack,
  command: ['sh', '-c', script],
  ...fields,
});
const named = (...aliases: string[]) => ({ networks: [{ name: 'default', aliases }] });

beforeAll(async () => {
  cluster = await TestCluster.start(1);
  client = new ApiClient({ host: join(cluster.dataDir(1), 'api.sock') });
  const tasks = [
    service('day', 'web', 'echo hello; exec sleep 600', named('front', 'twin')),
    service('day', 'job', 'exit 7', { restart: 'no', ...named('twin') }),
  ];
  await client.json('PUT', '/v1/stacks/day', { tasks });
  await waitForStack(client, 'day', ['day-web']);
});
afterAll(() => cluster.dispose());

it('delivers a refusal to a client that is still sending', async () => {
  async function* endless(): AsyncGenerator<Uint8Array> {
    for (;;) yield new Uint8Array(1024 * 1024);
  }
  for (let i = 0; i < 10; i++) {
    const exec = client.stream('POST', '/v1/tasks/nobody/exec', { 'content-type': FRAMES_TYPE }, endless());
    await expect(exec).rejects.toMatchObject({ code: 'not_found', message: 'no task nobody' });
    const tooLarge = client.json('POST', '/v1/tasks', { name: 'x'.repeat(8 * 1024 * 1024) });
    await expect(tooLarge).rejects.toMatchObject({ code: 'too_large' });
  }
});

it('closes the connection after an answer that nobody reads, so that the program can exit', async () => {
  const { socket } = await client.open('POST', '/v1/tasks', { 'content-type': 'application/json' }, '{}');
  await expect.poll(() => socket.destroyed).toBe(true);
});

it('finds a service by its container_name, unless two have that name', async () => {
  expect(await cluster.cli(1, ['logs', 'front'])).toMatchObject({ code: 0, stdout: 'hello\n' });
  expect(await compose('exec', 'front', 'echo', 'in')).toMatchObject({ code: 0, stdout: 'in\n' });
  expect(await cluster.cli(1, ['exec', 'twin', 'true'])).toMatchObject({
    code: 2,
    stderr: expect.stringContaining('a name of 2 services'),
  });
});

it('leaves a detached command running', async () => {
  const [go, done] = [join(cluster.dir, 'go'), join(cluster.dir, 'done')];
  const script = 'until [ -e "$0" ]; do echo waiting; sleep 0.05; done; touch "$1"';
  expect(await compose('exec', '-d', 'web', 'sh', '-c', script, go, done)).toMatchObject({ code: 0, stdout: '' });
  writeFileSync(go, '');
  await expect.poll(() => existsSync(done), { timeout: WAIT_MS }).toBe(true);
});

it('shows logs by time, the exit code of a service, and usage', async () => {
  const [recent, old, waited, stats] = await Promise.all([
    compose('logs', '--since', '1h', 'web'),
    compose('logs', '-f', '--until', '1h', 'web'),
    compose('wait', 'job'),
    compose('stats', '--no-stream', '--format', 'json', 'web'),
  ]);
  expect(recent).toMatchObject({ code: 0, stdout: 'web-1 | hello\n' });
  expect(old).toMatchObject({ code: 0, stdout: '' });
  expect(waited).toMatchObject({ code: 7 });
  expect(JSON.parse(stats.stdout)).toMatchObject({ Name: 'day-web-1', PIDs: expect.stringMatching(/^[1-9]/) });
});

it('changes nothing in a dry run or for a command that it lacks, and scales', async () => {
  for (const refused of await Promise.all([
    compose('--dry-run', 'down'),
    compose('stop', '--dry-run'),
    compose('pause'),
  ]))
    expect(refused).toMatchObject({ code: 2, stderr: expect.stringMatching(/is not supported\nHint: /) });
  expect(await compose('scale', 'web=2')).toMatchObject({ code: 0 });
  expect((await compose('ps', '-q', '--status', 'running')).stdout.trim().split('\n')).toHaveLength(2);
});

it('stops within a timeout, kills, and removes only what has stopped', async () => {
  const life = (...args: string[]) => cluster.cli(1, ['compose', '-p', 'life', ...args]);
  const states = async () =>
    (await client.get<StackDetail>('/v1/stacks/life')).tasks.map(({ service, state }) => `${service} ${state}`);
  // Without a timeout, each stop would outlast this test.
  const stubborn = (name: string, fields = {}) =>
    service('life', name, 'trap "" TERM; while :; do sleep 1; done', { stopGrace: '10m', ...fields });
  const dependsOn = [{ task: 'life-init', condition: 'completed' }];
  const tasks = [stubborn('a', { dependsOn }), stubborn('b'), service('life', 'init', 'true', { restart: 'no' })];
  await client.json('PUT', '/v1/stacks/life', { tasks });
  await waitForStack(client, 'life', ['life-a', 'life-b'], { healthy: true });
  expect(await life('kill', '-s', 'NOPE')).toMatchObject({ code: 2, stderr: expect.stringContaining('no signal') });
  expect(await life('rm')).toMatchObject({ stderr: expect.stringContaining('add --force') });
  expect(await life('rm', '-f')).toMatchObject({ code: 0, stdout: 'life-init removed\n' });
  expect(await life('restart', '-t', '0', 'a')).toMatchObject({ code: 0, stdout: 'life-a\n' });
  const stopping = life('stop', 'b');
  await expect.poll(states, { timeout: WAIT_MS }).toEqual(['a running', 'b stopped']);
  expect(await life('kill', 'b')).toMatchObject({ code: 0, stdout: 'life-b\n' });
  expect(await stopping).toMatchObject({ code: 0 });
  expect(await life('down', '-t', '1')).toMatchObject({ code: 0, stdout: 'life-a removed\nlife-b removed\n' });
});

it('takes down named services with their dependents, and no others', async () => {
  const idle = (name: string, ...dependsOn: string[]) => service('part', name, 'exec sleep 600', { dependsOn });
  await client.json('PUT', '/v1/stacks/part', { tasks: [idle('db'), idle('app', 'part-db'), idle('other')] });
  const down = await cluster.cli(1, ['compose', '-p', 'part', 'down', '-t', '1', 'db']);
  expect(down).toMatchObject({ code: 0, stdout: expect.stringContaining('part-app removed') });
  expect(await client.get('/v1/stacks/part')).toMatchObject({ tasks: [{ name: 'part-other' }] });
});

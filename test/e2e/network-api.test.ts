import { execFile, spawnSync } from 'node:child_process';
import { createHmac, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { buffer, text } from 'node:stream/consumers';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { type EndpointView, type IssuedToken, ROLES, type SignInLink } from '#features/cluster/api-access/model.ts';
import { type LogChunk, TaskOrgClient } from '#entry/index.ts';
import { cli, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { allowTests } from './allow-checks.ts';
import { limitedTokenTests } from './limited-token-checks.ts';
import { viewerTests } from './viewer-checks.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// One cluster for all tests, in order: the last ones kill its peers.

const cluster = new TestCluster(PATIENT_LEASES);
const caFile = join(cluster.dir, 'ca.pem');
const tokens: Record<string, string> = {};
const alerts: string[] = [];
const alertBodies: string[] = [];
let ca = '';
let endpoints: EndpointView[] = [];
let requests = 0;
const receiver = createServer(async (request, response) => {
  const body = await text(request);
  alertBodies.push(body);
  const { status, key } = JSON.parse(body) as Record<string, string>;
  const isSigned =
    request.headers['x-task-org-signature'] === `sha256=${createHmac('sha256', 'key').update(body).digest('hex')}`;
  const isAccepted = isSigned && ++requests > 1;
  if (isAccepted) alerts.push(`${status} ${key}`);
  response.writeHead(isAccepted ? 204 : 503).end();
});

const url = (node: number, scheme = 'http:') =>
  endpoints.find((one) => one.node === `node${node}` && one.url.startsWith(scheme))?.url ?? '';
const local = (node = 1) => new TaskOrgClient({ dataDir: cluster.dataDir(node) });
const remote = (token = '', node = 1) => new TaskOrgClient({ hosts: [url(node)], token });
const signIn = (body: object, node = 1) => remote('', node).json<IssuedToken>('POST', '/v1/session', body);
const status = async (token: string | undefined, method: string, path: string, headers = {}, body?: string) =>
  (await remote(token).open(method, path, headers, body)).destroy().statusCode;
const unauthorized = { code: 'unauthorized' };

beforeAll(async () => {
  vi.stubEnv('XDG_CONFIG_HOME', cluster.dir);
  const env = { TASKORG_API_LISTEN: '127.0.0.1:0', TASKORG_TELEMETRY_INTERVAL: '500ms' };
  for (const node of [1, 2, 3])
    cluster.extras.set(node, { env: { ...env, TASKORG_ALLOW_FROM_CLUSTER: String(node !== 3) } });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  await until('version 8', WAIT_MS, async () => (await local().cluster()).version.current >= 8);
  for (const role of ROLES) tokens[role] = (await local().tokens.create({ name: role, role })).token;
  endpoints = (await local().get<{ items: EndpointView[] }>('/v1/endpoints')).items;
  ca = (await local().get<{ pem: string }>('/v1/ca')).pem;
  writeFileSync(caFile, ca);
  await once(receiver.listen(0, '127.0.0.1'), 'listening');
  const hook = {
    name: 'test',
    url: `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/private`,
    secret: 'key',
  };
  await local().json('POST', '/v1/webhooks', hook);
  await local().tasks.submit({
    name: 'broken',
    runtime: 'process',
    command: ['false'],
    restart: 'no',
    env: { PASSWORD: 'swordfish' },
  });
}, 180_000);

afterAll(async () => {
  vi.unstubAllEnvs();
  receiver.close();
  await cluster.dispose();
});

it('enforces the role of every route in the OpenAPI document', async () => {
  const { paths } = await remote().get<{ paths: Record<string, Record<string, { 'x-role': string }>> }>(
    '/v1/openapi.json',
  );
  const ranks = ['public', ...ROLES];
  const roles: Record<string, string> = { 'GET /metrics': 'viewer' };
  for (const [path, methods] of Object.entries(paths))
    for (const [method, operation] of Object.entries(methods))
      roles[`${method.toUpperCase()} ${path}`] = operation['x-role'];
  for (const [route, needed] of Object.entries(roles)) {
    const [method = '', path = ''] = route.replaceAll(/\{\w+\}/g, 'missing').split(' ');
    // A malformed body stops an authorized change before it does anything.
    const input = method === 'GET' ? [] : [{ 'content-type': 'application/json', 'content-length': '1' }, '{'];
    expect(ranks).toContain(needed);
    for (const role of ranks) {
      const code = await status(tokens[role], method, path, ...(input as [object?, string?]));
      const expected =
        ranks.indexOf(role) >= ranks.indexOf(needed) ? [200, 400, 404, 409] : [role === 'public' ? 401 : 403];
      expect.soft(expected, `${route} as ${role}`).toContain(code);
    }
  }
  const only = (role: string) =>
    Object.keys(roles)
      .filter((route) => roles[route] === role)
      .sort();
  const changes = (role: string) => only(role).filter((route) => !route.startsWith('GET'));
  expect(only('public')).toEqual(['GET /v1/session/methods', 'POST /v1/session']);
  expect(only('viewer')).toEqual(expect.arrayContaining(['GET /v1/nodes', 'GET /v1/tasks', 'GET /v1/cluster']));
  expect(changes('viewer')).toEqual([
    'DELETE /v1/devices/{id}',
    'DELETE /v1/session',
    'POST /v1/git/repositories/{name}/poll',
    'POST /v1/session/password',
    'POST /v1/session/second-factor',
    'POST /v1/session/second-factor/remove',
    'POST /v1/sign-in-codes',
    'POST /v1/sign-in-links',
  ]);
  expect(changes('submitter')).toEqual([
    'POST /v1/chains/{chain}/packets',
    'POST /v1/chains/{chain}/stream',
    'POST /v1/code',
    'POST /v1/code/{id}/cancel',
    'POST /v1/download-links',
  ]);
  expect(only('admin')).toEqual(
    expect.arrayContaining([
      'GET /v1/export',
      'GET /v1/config',
      'POST /v1/nodes/{node}/stream',
      'POST /v1/tokens',
      'POST /v1/allow',
      'POST /v1/allow/remove',
      'POST /v1/api-tokens',
      'POST /v1/webhooks',
      'POST /v1/offsite',
      'POST /v1/offsite/{name}/access',
      'POST /v1/offsite/{name}/prune',
    ]),
  );
});

it('lets a submitter name only the images that an operator has allowed', async () => {
  await until('version 9', WAIT_MS, async () => (await local().cluster()).version.current >= 9);
  const body = { source: { name: 'a', text: 'a' }, execute: { command: 'true' } };
  const run = (role: string, image: string) =>
    remote(tokens[role], 2)
      .json('POST', '/v1/code', { ...body, image })
      .catch(({ message, hint }: { message: string; hint: string }) => `${message}; ${hint}`);
  const code = (...args: string[]) => cli(['--data-dir', cluster.dataDir(1), 'code', ...args]);
  // What an accepted image meets next, as these peers have no engine.
  const accepted = 'no machine can run containers';
  const image = 'registry.example:5000/team/tools:1';
  expect(await run('submitter', image)).toContain(`task-org code allow ${image}`);
  expect(await run('operator', image)).toContain(accepted);
  expect(await run('submitter', 'python:3.13')).toContain(accepted);
  await remote(tokens.operator).json('POST', '/v1/code/images/allow', { images: [image] });
  expect(await run('submitter', image)).toContain(accepted);
  for (const entry of ['*', 'team/*', 'docker.io/sha256:*', 'a b'])
    await expect(local().json('POST', '/v1/code/images/allow', { images: ['ok:1', entry] })).rejects.toThrow('NAME:*');
  expect((await code('disallow', image, 'python:*')).code).toBe(0);
  expect(await run('submitter', image)).toContain('not allowed');
  expect((await code('images')).stdout.split(/\s+/, 5)).toEqual([
    'IMAGE',
    'busybox:*',
    'eclipse-temurin:*',
    'gcc:*',
    '',
  ]);
});

it('checks Host, Origin and the whole token, and keeps secrets out of answers', async () => {
  const version = (headers: object) => status(tokens.admin, 'GET', '/v1/version', headers);
  expect(await version({ origin: url(1) })).toBe(200);
  for (const headers of [{ origin: url(2) }, { origin: 'null' }, { host: 'other.example' }])
    expect(await version(headers)).toBe(403);
  await expect(remote(`${tokens.admin?.slice(0, -8)}AAAAAAAA`).whoami()).rejects.toMatchObject(unauthorized);
  expect(await status(tokens.operator, 'HEAD', '/v1/%65xport')).toBe(403);
  expect((await remote(tokens.viewer).tasks.get('broken')).spec).toMatchObject({ env: { PASSWORD: '(hidden)' } });
  expect((await remote(tokens.operator).tasks.get('broken')).spec).toMatchObject({
    env: { PASSWORD: expect.stringMatching(/^task-org-sealed:/) },
  });
  expect(JSON.stringify([await local().tokens.list(), await local().get('/v1/webhooks')])).not.toMatch(
    /hash|torg_|private|sealed/,
  );
  for (const path of ['', '/start.js', '/swagger-ui.css', '/swagger-ui-bundle.js'])
    expect(await status('', 'GET', `/docs${path}`)).toBe(200);
});

it('accepts a link once, and ends sessions and their streams on every peer with their token', async () => {
  const { token } = await local().tokens.create({ name: 'guest', role: 'viewer' });
  await expect(remote(token).json('POST', '/v1/sign-in-links', { role: 'admin' })).rejects.toMatchObject({
    code: 'forbidden',
  });
  const { code } = await remote(token).json<SignInLink>('POST', '/v1/sign-in-links', {});
  const session = remote((await signIn({ code })).token, 2);
  await expect(signIn({ code })).rejects.toMatchObject(unauthorized);
  expect(await session.whoami()).toMatchObject({ name: 'guest', role: 'viewer' });
  const stream = await session.stream('GET', '/v1/events?follow=true');
  expect(stream.headers['content-security-policy']).toContain("default-src 'none'");
  await Promise.all([expect(text(stream)).rejects.toThrow('aborted'), local(3).tokens.revoke('guest')]);
  await expect(session.whoami()).rejects.toMatchObject(unauthorized);
});

it('runs the publishing example over TLS, and records who did it', async () => {
  await expect(new TaskOrgClient({ hosts: [url(2, 'https:')] }).cluster()).rejects.toThrow('certificate');
  const env = { TASKORG_HOST: url(2, 'https:'), TASKORG_CA_FILE: caFile, TASKORG_TOKEN: tokens.operator };
  const { stdout } = await promisify(execFile)(process.execPath, ['examples/publish/publish-task.mjs'], {
    env,
    timeout: WAIT_MS,
  });
  expect(stdout).toMatch(/^accepted/);
  await cluster.untilRunning(1, 'hello');
  const entry = await until('audited', WAIT_MS, async () =>
    (await local(3).audit()).find(({ subject }) => subject === 'hello'),
  );
  expect(entry).toMatchObject({ user: 'operator', path: '/v1/publish', node: 'node2' });
  for await (const { data } of remote(tokens.operator).logs('hello', { follow: true })) {
    expect(Buffer.from(data).toString()).toBe('hello\n');
    break;
  }
  const row = await until(
    'sampled',
    WAIT_MS,
    async () => (await local(3).telemetry.procInfo({ task: 'hello' })).items[0],
  );
  expect(row).toMatchObject({ task: 'hello', handler_ID: 0, mem_used: expect.any(Number) });
  await expect(local().telemetry.sysInfo({ node: 'missing' })).rejects.toMatchObject({ code: 'not_found' });
});

it('has typed methods for secrets, jobs, stacks and revisions', async () => {
  const client = remote(tokens.operator);
  await client.secrets.create('word', 'é');
  await client.configs.create('unused', Uint8Array.of(0));
  await client.configs.remove('unused');
  expect([await client.secrets.list(), await client.configs.list()]).toMatchObject([[{ name: 'word' }], []]);
  await client.scheduler.set({ waitTimeMs: 10 });
  await client.jobs.submit({
    name: 'check',
    command: ['sh', '-c', 'test $W = é'],
    secrets: [{ source: 'word', env: 'W' }],
  });
  expect(await client.jobs.wait('check')).toMatchObject({ state: 'succeeded' });
  await client.jobs.remove('check');
  expect(await client.jobs.list({ prefix: 'check' })).toMatchObject({ total: 0 });
  for (const image of ['a', 'b'])
    await client.stacks.deploy({ name: 's', compose: `services: {x: {image: ${image}, scale: 0}}` });
  await client.tasks.rollback('s-x');
  expect((await client.tasks.history('s-x')).map(({ image }) => image)).toEqual(['a', 'b', 'a']);
  expect(await client.stacks.remove('s')).toEqual({ tasks: ['s-x'] });
  expect(await client.code.search({ user: 'nobody' })).toMatchObject({ total: 0 });
  await expect(client.code.download('missing', 'stdout')).rejects.toThrow('no run missing');
});

const UNTIL_GO = 'echo out; echo err >&2; until [ -e go ]; do sleep 0.05; done; exit 3';

async function outputOf(chunks: AsyncIterable<LogChunk>) {
  const output = { stdout: '', stderr: '' };
  for await (const { stream, data } of chunks) output[stream] += Buffer.from(data);
  return output;
}

it('has typed logs, exec and wait for tasks', async () => {
  const { tasks } = remote(tokens.operator);
  await tasks.submit({
    name: 'typed',
    runtime: 'process',
    command: ['sh', '-c', `test $KEY = swordfish || exit 9; ${UNTIL_GO}`],
    env: { KEY: 'swordfish' },
    restart: 'no',
    constraints: ['node.hostname==node2'],
  });
  expect(await tasks.wait('typed', { until: 'running' })).toMatchObject({ state: 'running' });
  await expect(tasks.wait('typed', { timeoutMs: 1 })).rejects.toMatchObject({ code: 'timeout' });
  const stdin = randomBytes(3 * 1024 ** 2);
  const echoed = await tasks.exec('typed', ['sh', '-c', 'cat; printf $W >&2; exit 7'], { stdin, env: { W: 'é' } });
  expect([echoed.exitCode, echoed.stdout.equals(stdin), String(echoed.stderr)]).toEqual([7, true, 'é']);
  expect(String((await tasks.exec('typed', ['printenv', 'KEY'])).stdout)).toBe('swordfish\n');
  await expect(tasks.exec('typed', ['yes'], { maxBytes: 1000 })).rejects.toMatchObject({ code: 'too_large' });
  await tasks.exec('typed', ['touch', 'go']);
  expect(await tasks.wait('typed')).toMatchObject({ state: 'failed', slots: [{ exitCode: 3 }] });
  await expect(tasks.wait('typed', { until: 'running' })).rejects.toMatchObject({ code: 'runtime_failed' });
  expect(await outputOf(tasks.logs('typed'))).toEqual({ stdout: 'out\n', stderr: 'err\n' });
  const { generation } = await tasks.get('typed');
  await tasks.restart('typed');
  await until('the second run ends', WAIT_MS, async () => (await tasks.get('typed')).generation !== generation);
  await tasks.wait('typed');
  await tasks.remove('typed');
  const marks: string[] = [];
  const kept = await outputOf(tasks.logs('typed', { history: true, onMark: (mark) => marks.push(mark) }));
  expect(kept.stdout).toBe('out\nout\n');
  expect(marks.at(-1)).toContain('exited with code 3; restarted on node2');
});

it('has typed logs, exec and wait for jobs', async () => {
  const { jobs, tasks } = remote(tokens.operator);
  await jobs.submit({ name: 'typed-job', command: ['sh', '-c', UNTIL_GO], node: 'node3' });
  const followed = outputOf(jobs.logs('typed-job', { follow: true }));
  await tasks.wait('typed-job', { until: 'running' });
  await expect(jobs.exec('typed-job', ['true'], { task: 'other' })).rejects.toThrow('has no task other, only main');
  await jobs.exec('typed-job', ['touch', 'go']);
  expect(await jobs.wait('typed-job')).toMatchObject({ state: 'failed', exitCode: 3 });
  expect(await followed).toEqual({ stdout: 'out\n', stderr: 'err\n' });
  await expect(jobs.exec('typed-job', ['true'])).rejects.toThrow('its state is failed');
  await jobs.remove('typed-job');
});

it('has typed methods for the files of jobs', async () => {
  const { jobs } = remote(tokens.operator);
  const directory = join(cluster.dir, 'project');
  const data = randomBytes(1000);
  mkdirSync(directory);
  writeFileSync(join(directory, 'data'), data);
  writeFileSync(join(directory, 'copy.sh'), 'cp data copy; echo attempt $TASKORG_ATTEMPT; test $TASKORG_ATTEMPT = 2');
  await jobs.submit({ name: 'copy', script: 'copy.sh', inputs: ['data'], outputs: ['copy'] }, { directory });
  await jobs.wait('copy');
  expect(await jobs.why('copy')).toMatchObject({ state: 'failed', lastOutput: { lines: ['attempt 1'] } });
  await jobs.rerun('copy');
  expect(await jobs.wait('copy')).toMatchObject({ state: 'succeeded' });
  expect((await outputOf(jobs.logs('copy', { previous: true }))).stdout).toBe('attempt 1\n');
  expect((await jobs.files('copy')).items).toMatchObject([{ path: 'copy', sizeBytes: 1000 }]);
  expect(await buffer(await jobs.readFile('copy', 'copy'))).toEqual(data);
  await jobs.download('copy', directory);
  expect(readFileSync(join(directory, 'copy'))).toEqual(data);
});

it.skipIf(lacks('program:promtool'))('serves metrics that promtool accepts', async () => {
  const input = await text(await remote(tokens.viewer).stream('GET', '/metrics'));
  expect(input).toContain('taskorg_is_master');
  expect(spawnSync('promtool', ['check', 'metrics'], { input, encoding: 'utf8' })).toMatchObject({
    status: 0,
    stderr: '',
  });
});

describe('a role below operator', () => viewerTests({ cluster, tokens, alertBodies, local, remote, status }));

describe('the allow-list', () => allowTests({ cluster, tokens, remote }));

describe('a token that is limited to stacks', () => limitedTokenTests({ cluster, local, remote, status }));

it('fails over, keeps telemetry, alerts and signs in while machines die', async () => {
  await until('the refused alert is retried', WAIT_MS, () => alerts.includes('firing task.failing/broken'));
  const master = Number((await local().cluster()).masterName?.slice(4));
  const [second = 0, last = 0] = [1, 2, 3].filter((node) => node !== master);
  const create = ['context', 'create', 'lab', url(master, 'https:'), '--ca-file', caFile, '--token-file', '-'];
  const [before] = (await local().telemetry.sysInfo({ node: `node${master}`, limit: 1 })).items;
  expect(await cli(create, tokens.viewer)).toMatchObject({ code: 0, stderr: '' });
  expect(statSync(join(cluster.dir, 'task-org/contexts.json')).mode & 0o777).toBe(0o600);
  await until(
    'a later sample',
    WAIT_MS,
    async () =>
      (await local().telemetry.sysInfo({ node: `node${master}`, limit: 1 })).items[0]?.timestamp !== before?.timestamp,
  );

  await cluster.kill(master);
  const csv = await cli(['--context', 'lab', 'telemetry', '--node', `node${master}`, '--format', 'csv']);
  expect(csv.stderr).toContain('second copy');
  expect(csv.stdout).toMatch(
    /^timestamp,node_ID,cpu_util,mem_total,mem_util,gpu_util,gpu_mem_util,gpu_clock,gpu_power,/,
  );
  expect(csv.stdout).toContain(`\r\n${before?.timestamp},${before?.node_ID},${before?.cpu_util},`);
  await until('the new master alerts', WAIT_MS, () => alerts.includes(`firing machine.lost/node${master}`));
  expect(alerts.filter((one) => one.includes('broken'))).toHaveLength(1);

  await cluster.kill(second);
  await until('the caretaker alerts', WAIT_MS, () => alerts.includes(`firing machine.lost/node${second}`));
  const { token } = await signIn({ token: tokens.viewer }, last);
  expect((await remote(token, last).cluster()).quorum.ok).toBe(false);
  const attempts = await Promise.all(
    Array.from({ length: 41 }, () => signIn({ code: 'wrong' }, last).catch((error) => error.code)),
  );
  expect(attempts).toContain('rate_limited');
});

import { execFileSync } from 'node:child_process';
import { createHmac, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { Readable } from 'node:stream';
import * as fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TaskOrgClient } from '#entry/index.ts';
import type { GitView } from '#features/applications/git/schemas.ts';
import { ACCESS_LIMITS, type EndpointView, type TokenRole } from '#features/cluster/api-access/model.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { GIT_NEEDS, GitServer, serve } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// One peer and real git servers, without containers. The tests run in order.

const WAIT = { timeout: WAIT_MS };
const JSON_TYPE = { 'content-type': 'application/json' };
const FORM_TYPE = { 'content-type': 'application/x-www-form-urlencoded' };
const PUSH = '{"ref": "refs/heads/main", "commits": [{"message": "Café & 100 % + more"}]}';
const FORM = new URLSearchParams({ payload: PUSH }).toString();

type Request = [headers: Record<string, string>, body?: string | Buffer | Readable];
const sign = (secret: string, text: string | Buffer) => createHmac('sha256', secret).update(text).digest('hex');
const gitHub = (secret: string, text: string | Buffer) => ({ 'x-hub-signature-256': `sha256=${sign(secret, text)}` });
const gitea = (secret: string) => ({ ...gitHub(secret, PUSH), 'x-gitea-signature': sign(secret, PUSH) });
const basic = (password: string) => ({ authorization: `Basic ${btoa(`hook:${password}`)}` });

describe.skipIf(lacks(...GIT_NEEDS, 'program:setsid'))('a git server', () => {
  let cluster: TestCluster;
  let server: GitServer;
  let web: ReturnType<GitServer['https']>;
  let stopServer: (() => Promise<void>) | undefined;
  let api = '';
  const local = () => new TaskOrgClient({ dataDir: cluster.dataDir(1) });
  const git = (...args: string[]) => cluster.cli(1, ['git', ...args]);
  const repository = async (name = 'home') =>
    (await local().get<GitView>('/v1/git')).repositories.find((one) => one.name === name);
  let tokens = 0;
  const newToken = (role: TokenRole = 'webhook', more = {}) =>
    local().tokens.create({ name: `t${++tokens}`, role, ...more });
  async function post([headers, body]: Request, path = '/v1/git/repositories/home/poll') {
    const response = await fetch(api + path, { method: 'POST', headers, body, duplex: 'half' } as RequestInit);
    return `${response.status} ${await response.text()}`;
  }

  beforeAll(async () => {
    server = new GitServer();
    // The stack is invalid, so that it needs no engine.
    server.push('First', { 'site/compose.yaml': 'services: 1\n' });
    web = server.https('127.0.0.1', await freePort());
    stopServer = await serve(web.command);
    cluster = await TestCluster.start(1, 0, { no_proxy: '127.0.0.1' });
    api = (await local().get<{ items: EndpointView[] }>('/v1/endpoints')).items[0]?.url ?? '';
  });
  afterAll(async () => {
    await cluster?.dispose();
    await stopServer?.();
    server?.remove();
  });

  it('is added by a corrected command, which keeps no setting of the failed one', async () => {
    const flags = ['--token-file', server.file('token'), '--interval', '1h'];
    const failed = await git('add', 'home', web.url, ...flags, '--branch', 'wrong');
    expect(failed).toMatchObject({ code: 1, stderr: expect.stringContaining('--ca-file') });
    writeFileSync(server.file('ca.cer'), Buffer.from([0x30, 0x82, 0, 0]));
    const add = () => git('add', 'home', web.url, ...flags, '--ca-file', server.file('ca.cer'));
    expect((await add()).stderr).toContain('expected certificates in PEM');
    writeFileSync(server.file('ca.cer'), new X509Certificate(web.ca).raw);
    expect((await add()).stdout).toContain('site');
    expect(await repository()).toMatchObject({ ref: 'HEAD', commit: { subject: 'First' } });
  });

  it('is not replaced once it has stacks, even while it fails', async () => {
    expect((await git('set', 'home', '--branch', 'wrong')).code).toBe(1);
    expect((await git('add', 'home', web.url)).stderr).toContain('it exists');
    await git('set', 'home', '--branch', 'main');
  });

  it("keeps the deploy key of a failed command, and takes an RSA key of the user's", async () => {
    const { url, command } = server.ssh('127.0.0.1', await freePort());
    onTestFinished(await serve(command));
    const { stdout: generated } = await git('add', 'other', `${url}-wrong`);
    expect([generated, (await git('add', 'other', url)).stdout]).toEqual([expect.stringMatching(/^ssh-/), generated]);
    execFileSync('ssh-keygen', ['-q', '-t', 'rsa', '-b', '2048', '-N', '', '-f', server.file('rsa')]);
    const publicKey = readFileSync(server.file('rsa.pub'), 'utf8').trim();
    server.authorize(publicKey);
    expect((await git('set', 'home', '--ssh-key-file', server.file('rsa'))).stderr).toContain('only for an SSH URL');
    expect((await git('set', 'other', '--ssh-key-file', server.file('rsa.pub'))).stderr).toContain('a private key');
    await git('set', 'other', '--ssh-key-file', server.file('rsa'));
    expect(await repository('other')).toMatchObject({ publicKey, commit: { subject: 'First' } });
    await git('rm', 'other');
  });

  const large = Buffer.alloc(ACCESS_LIMITS.webhookBytes, 'x');
  it.each<[string, (token: string) => Request]>([
    ["GitHub's form", (token) => [{ ...FORM_TYPE, ...gitHub(token, FORM) }, FORM]],
    ["GitHub's largest JSON", (token) => [{ ...JSON_TYPE, ...gitHub(token, large) }, large]],
    ["Gitea's JSON, behind a proxy's login", (token) => [{ ...JSON_TYPE, ...gitea(token), ...basic('x') }, PUSH]],
    ["Gitea's form", (token) => [{ ...FORM_TYPE, ...gitea(token) }, FORM]],
    ["GitLab's header", (token) => [{ ...JSON_TYPE, 'x-gitlab-token': token }, large]],
    ['a password', (token) => [{ ...FORM_TYPE, ...basic(token), ...gitHub('other', FORM) }, FORM]],
    ['a bearer token', (token) => [{ ...JSON_TYPE, authorization: `Bearer ${token}` }, PUSH]],
    ['a bearer token without a body', (token) => [{ authorization: `Bearer ${token}` }]],
  ])('triggers a poll with %s, until the token is revoked', async (subject, request) => {
    const { token, id, name } = await newToken();
    server.push(subject);
    expect(await post(request(token))).toBe('200 {}');
    await expect.poll(async () => (await repository())?.commit?.subject, WAIT).toBe(subject);
    await expect.poll(() => local().get('/v1/audit').then(JSON.stringify), WAIT).toContain(`"user":"${name}"`);
    await local().json('DELETE', `/v1/api-tokens/${id}`);
    expect(await post(request(token))).toMatch(/^401 /);
  });

  it("triggers a poll with a viewer's token", async () => {
    expect(await post([gitHub((await newToken('viewer')).token, PUSH), PUSH])).toBe('200 {}');
  });

  it('is refused with a changed body, another secret or too large a body, and at every other route', async () => {
    const [{ token }, admin] = [await newToken(), await newToken('admin')];
    const limited = await newToken('viewer', { stacks: ['site'] });
    expect(await post([{ ...JSON_TYPE, ...gitHub(token, PUSH) }, `${PUSH} `])).toMatch(/^401 .*signature is wrong/);
    expect(await post([gitHub(admin.token, PUSH), PUSH])).toMatch(/^401 .*role webhook/);
    expect(await post([gitHub(limited.token, PUSH), PUSH])).toMatch(/^403 /);
    expect(await post([{ 'x-hub-signature-256': 'sha256=' }, PUSH])).toMatch(/^401 .*is required/);
    const tooLarge = Buffer.concat([large, Buffer.from('x')]);
    for (const headers of [gitHub(token, tooLarge), { 'x-gitlab-token': token }])
      for (const body of [tooLarge, Readable.from([tooLarge])])
        expect(await post([headers, body])).toMatch(/^413 .*25 MiB/);
    for (const headers of [gitHub(token, '{}'), basic(token), { 'x-gitlab-token': token }])
      expect(await post([{ ...JSON_TYPE, ...headers }, '{}'], '/v1/sign-in-links')).toMatch(/^401 /);
  });

  it('is refused with malformed credentials, and limited after many wrong signatures', async () => {
    const value = fc.oneof(fc.stringMatching(/^[!-~]*$/), fc.base64String());
    const refused = fc.property(value, fc.string(), async (text, body) => {
      const headers = { authorization: `Basic ${text}`, 'x-gitlab-token': text, 'x-hub-signature-256': text };
      expect(await post([headers, body])).toMatch(/^401 /);
    });
    await fc.assert(refused, { seed: 1, numRuns: 30 });
    const statuses = new Set<string>();
    // The count may start again once.
    for (let i = 0; i <= 2 * ACCESS_LIMITS.attemptsPerMinute; i++)
      statuses.add((await post([{ ...FORM_TYPE, ...gitea('wrong') }, `payload=%${i}%`])).slice(0, 3));
    expect([...statuses].sort()).toEqual(['401', '429']);
  });

  it('that is silent keeps no connection of an agent that is killed or stopped', async () => {
    const silent = createServer((socket) => socket.on('error', () => {}).resume());
    await once(silent.listen(0, '127.0.0.1'), 'listening');
    onTestFinished(() => void silent.close());
    let connected = once(silent, 'connection');
    const url = `http://127.0.0.1:${(silent.address() as AddressInfo).port}/a.git`;
    await local().json('POST', '/v1/git/repositories', { name: 'silent', url });
    for (const end of [() => cluster.killAgent(1), () => cluster.stop(1)]) {
      const [socket] = (await connected) as [Socket];
      connected = once(silent, 'connection');
      await end();
      await expect.poll(() => socket.destroyed, WAIT).toBe(true);
    }
  });
});

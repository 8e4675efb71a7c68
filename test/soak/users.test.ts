import { readFileSync } from 'node:fs';
import { request } from 'node:http';
import { join } from 'node:path';
import { json, text } from 'node:stream/consumers';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { DeviceView, IssuedToken, SignInLink } from '#features/cluster/api-access/model.ts';
import { appCode } from '#test/fixtures/authenticator.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// One peer for all tests, in order.

const PASSWORD = 'swordfish and chips';
const cluster = new TestCluster(PATIENT_LEASES);
const run = (line: string, input: string | Buffer = `${PASSWORD}\n`) => cluster.cli(1, line.split(' '), input);
const local = () => new TaskOrgClient({ dataDir: cluster.dataDir(1) });
const url = () => `http://127.0.0.1:${readFileSync(join(cluster.dataDir(1), 'api.port'), 'utf8').trim()}`;
const as = ({ token }: IssuedToken) => new TaskOrgClient({ hosts: [url()], token });
const add = (name: string, role = 'viewer') => local().json('POST', '/v1/users', { name, role, password: PASSWORD });
const hoursOf = ({ createdAt, expiresAt }: IssuedToken) => Math.round(((expiresAt ?? 0) - createdAt) / 3_600_000);
let lastHost = 10;

/** From a new address, unless one is given. */
const open = (body: object, localAddress = `127.0.0.${lastHost++}`) =>
  new Promise<unknown>((resolve, reject) => {
    const options = { method: 'POST', localAddress, agent: false, headers: { 'content-type': 'application/json' } };
    request(`${url()}/v1/session`, options, (response) => resolve(json(response)))
      .on('error', reject)
      .end(JSON.stringify(body));
  }) as Promise<IssuedToken & { error?: { code: string } }>;
const signIn = (user: string, more = {}, from?: string) => open({ user, password: PASSWORD, ...more }, from);

beforeAll(async () => {
  await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  await until('version 13', WAIT_MS, async () => (await local().cluster()).version.current >= 13);
}, 120_000);
afterAll(() => cluster.dispose());

it('adds a user, who signs in for 12 hours or 30 days', async () => {
  expect((await run('user add owner')).stderr).toContain('--password-stdin');
  expect((await run('user add Owner --role admin --password-stdin')).stdout).toBe('owner\n');
  expect((await run('user ls')).stdout).toMatch(/owner +admin/);
  await expect(add('Zoë B')).rejects.toThrow('a-z, 0-9');
  await expect(add('OWNER')).rejects.toThrow('has that name');
  await expect(local().tokens.create({ name: 'owner', role: 'viewer' })).rejects.toThrow('has that name');
  expect(hoursOf(await signIn(' Owner '))).toBe(12);
  expect(hoursOf(await signIn('owner', { stay: true }))).toBe(720);
  expect(await signIn('nobody')).toEqual(await signIn('owner', { password: 'wrong' }));
});

it('reads a password file as editors save it, or names its encoding', async () => {
  const password = 'crème brûlée ';
  await add('editor');
  for (const saved of [`\ufeff${password}\r\n\r\n`, Buffer.from(`\ufeff${password}\n \n`, 'utf16le')]) {
    expect(await run('user passwd editor --password-stdin', saved)).toMatchObject({ code: 0 });
    expect((await signIn('editor', { password })).name).toBe('editor');
  }
  for (const text of [password, `#${password}`])
    expect((await run('user passwd editor --password-stdin', Buffer.from(text, 'latin1'))).stderr).toContain('UTF-8');
  await local().json('DELETE', '/v1/users/editor');
});

it('logs a failed sign-in with its address, and with its name only if that is a user', async () => {
  await signIn('owner', { password: 'a wrong guess' }, '127.0.0.3');
  await signIn(PASSWORD, {}, '127.0.0.4');
  const failures = () =>
    cluster
      .peer(1)
      .text.split('\n')
      .filter((line) => /127\.0\.0\.[34]\b/.test(line));
  await expect.poll(failures).toEqual([expect.stringContaining('owner'), expect.stringContaining('a sign-in failed')]);
  expect(failures().join()).not.toMatch(/swordfish|a wrong guess/);
});

it("shows and signs out only a user's own devices, and keeps the one that changes the password", async () => {
  await add('family');
  const [owner, family, other] = [await signIn('owner'), await signIn('family'), await signIn('family')];
  const devices = async () => (await as(family).get<{ items: DeviceView[] }>('/v1/devices')).items.map(({ id }) => id);
  expect(await devices()).toEqual([family.id, other.id]);
  await expect(as(family).json('DELETE', `/v1/devices/${owner.id}`)).rejects.toThrow('no such device');
  const change = (current: string) => as(family).json('POST', '/v1/session/password', { current, password: PASSWORD });
  await expect(change('wrong')).rejects.toThrow('is wrong');
  await change(PASSWORD);
  expect(await devices()).toEqual([family.id]);
});

it.each(['sign-out ID', 'passwd family --password-stdin', 'role family operator', 'rm family'])(
  'ends sessions and streams with user %s',
  async (line) => {
    const session = await signIn('family');
    const stream = await as(session).stream('GET', '/v1/events?follow=true');
    await Promise.all([expect(text(stream)).rejects.toThrow('aborted'), run(`user ${line.replace('ID', session.id)}`)]);
    await expect(as(session).whoami()).rejects.toMatchObject({ code: 'unauthorized' });
  },
);

it('blocks guesses from many addresses, but neither a signed-in device nor its address', async () => {
  await add('guest');
  const session = await signIn('guest', {}, '127.0.0.2');
  for (let i = 0; i < 10; i++) expect((await signIn('guest', { password: 'x' })).error?.code).toBe('unauthorized');
  expect((await signIn('guest')).error?.code).toBe('rate_limited');
  expect((await as(session).whoami()).name).toBe('guest');
  expect((await signIn('guest', {}, '127.0.0.2')).name).toBe('guest');
  await run('user passwd guest --password-stdin');
  expect((await signIn('guest')).name).toBe('guest');
});

it('says what a phone needs, and gives a code no more than its issuer has', async () => {
  expect((await run('ui --qr')).stderr).toContain('ui --publish');
  // A reverse proxy that ends TLS passes on the browser's headers.
  const sent = {
    host: '192.0.2.1:8443',
    authorization: `Bearer ${(await signIn('guest')).token}`,
    'content-type': 'application/json',
  };
  const createFrom = (origin: string) =>
    new Promise((resolve, reject) =>
      request(`${url()}/v1/sign-in-codes`, { method: 'POST', headers: { ...sent, origin } }, (answer) =>
        resolve(json(answer)),
      )
        .on('error', reject)
        .end('{}'),
    );
  expect(await createFrom(`https://${sent.host}`)).toMatchObject({
    url: expect.stringContaining(`https://${sent.host}/#code=`),
  });
  expect(await createFrom(`http://${sent.host}`)).toMatchObject({ error: { code: 'refused' } });
  expect(await createFrom('https://other.example')).toMatchObject({ error: { code: 'forbidden' } });
  expect((await run('ui --publish address')).stderr).toContain('address set');
  for (const bad of ['*.home.arpa', 'adress', '192.0.2.1'])
    expect((await run(`ui --publish ${bad}`)).stderr).toContain('a name such as');
  await run('ui --publish page.home.arpa');
  const guest = await signIn('guest');
  const create = (body: object, client = as(guest)) => client.json<SignInLink>('POST', '/v1/sign-in-codes', body);
  for (const body of [{ name: 'owner' }, { role: 'admin' }])
    await expect(create(body)).rejects.toMatchObject({ code: 'forbidden' });
  const { code } = await create({ stay: true });
  expect(await open({ code })).toMatchObject({ name: 'guest', role: 'viewer', expiresAt: guest.expiresAt });
  expect((await open({ code })).error?.code).toBe('unauthorized');
  expect(hoursOf(await open({ code: (await create({ name: 'guest', stay: true }, local())).code }))).toBe(720);
  const pending = [await create({}), await create({ name: 'guest' }, local())];
  await run('user rm guest');
  for (const one of pending) expect((await open({ code: one.code })).error?.code).toBe('unauthorized');
});

it('keeps users through a rotation of the keys, and discloses no password or hash', async () => {
  const owner = as(await signIn('owner'));
  expect((await run('cluster rotate-keys --yes')).stdout).toContain('user passwd): owner');
  expect((await run('audit')).stdout).toMatch(/family .*POST \/v1\/session\/password/);
  for (const path of ['users', 'devices', 'session', 'api-tokens', 'audit', 'events', 'export'])
    expect(await text(await owner.stream('GET', `/v1/${path}`)), path).not.toMatch(
      /swordfish|"salt"|"hash"|user\/owner/,
    );
});

it('limits the entries that a viewer can add to the audit log', async () => {
  await add('dora');
  const dora = as(await signIn('dora'));
  const attempts = Array.from({ length: 41 }, () => dora.json('DELETE', '/v1/devices/none').catch(({ code }) => code));
  expect(await Promise.all(attempts)).toContain('rate_limited');
});

describe('a second factor', () => {
  const PATH = '/v1/session/second-factor';
  const refusal = async (name: string, more: object) => (await signIn(name, more)).error?.code;
  async function enrol(name: string) {
    await add(name);
    const [client, other] = [as(await signIn(name)), as(await signIn(name))];
    const { secret } = await client.get<{ secret: string }>(`${PATH}/secret`);
    const turnOn = (more = {}) =>
      client.json<{ recoveryCodes: string[] }>('POST', PATH, {
        password: PASSWORD,
        secret,
        otp: appCode(secret),
        ...more,
      });
    await expect(turnOn({ otp: appCode(secret, 5) })).rejects.toThrow('the code is wrong');
    await expect(turnOn({ password: 'a wrong guess' })).rejects.toThrow('password is wrong');
    const { recoveryCodes } = await turnOn();
    await expect(other.whoami()).rejects.toMatchObject({ code: 'unauthorized' });
    return { client, secret, recoveryCodes };
  }

  it('is needed besides the password, and none of its codes works twice', async () => {
    const { client, secret, recoveryCodes } = await enrol('careful');
    expect((await signIn('careful')).error).toMatchObject({ details: [{ path: 'otp' }] });
    const otp = appCode(secret, 1);
    expect(await signIn('careful', { otp, password: 'a wrong guess' })).toEqual(await signIn('nobody'));
    for (const wrong of [appCode(secret, -1), appCode(secret, 4), 'é'.repeat(6), ' '])
      expect(await refusal('careful', { otp: wrong }), wrong).toBe('forbidden');
    for (const code of [otp.replace(/.../, '$& '), recoveryCodes[0]?.toUpperCase()]) {
      const answers = await Promise.all([0, 1].map(() => signIn('careful', { otp: code })));
      expect(answers.map((one) => one.error?.code ?? one.name).sort()).toEqual(['careful', 'forbidden']);
    }
    expect(await client.get(PATH)).toEqual({ enabled: true, recoveryCodes: 9 });
    const stored = await text(await local().stream('GET', '/v1/export'));
    for (const shown of [stored, cluster.peer(1).text, (await run('audit')).stdout])
      expect(shown).not.toMatch(new RegExp(`${secret}|${recoveryCodes[1]}|second-factor/careful`));
    const turnOff = (otp?: string) => client.json('POST', `${PATH}/remove`, { password: PASSWORD, otp });
    await expect(turnOff(recoveryCodes[0])).rejects.toThrow('used already');
    await turnOff(recoveryCodes[1]);
    expect((await signIn('careful')).name).toBe('careful');
  });

  it('stops guessing, outlasts a new password and new keys, and is reset from a terminal', async () => {
    const { secret, recoveryCodes } = await enrol('forgetful');
    for (let i = 0; i < 20; i++) expect(await refusal('forgetful', { otp: 'x' })).toBe('forbidden');
    expect(await refusal('forgetful', { otp: appCode(secret, 1) })).toBe('rate_limited');
    expect((await signIn('forgetful', { otp: recoveryCodes[0] })).name).toBe('forgetful');
    for (const line of ['user passwd forgetful --password-stdin', 'cluster rotate-keys --yes'])
      expect(await run(line)).toMatchObject({ code: 0 });
    expect(await refusal('forgetful', {})).toBe('unauthorized');
    const session = await signIn('forgetful', { otp: appCode(secret, 1) });
    expect(session.name).toBe('forgetful');
    expect((await run('user ls')).stdout).toMatch(/forgetful .* yes/);
    await run('user reset-2fa forgetful');
    await expect(as(session).whoami()).rejects.toMatchObject({ code: 'unauthorized' });
    expect((await signIn('forgetful')).name).toBe('forgetful');
  });

  it('is not left to a new user of the same name', async () => {
    await enrol('lodger');
    await local().json('DELETE', '/v1/users/lodger');
    await add('lodger');
    expect((await signIn('lodger')).name).toBe('lodger');
  });
});

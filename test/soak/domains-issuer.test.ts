import { createPrivateKey, hash, X509Certificate } from 'node:crypto';
import { Resolver } from 'node:dns/promises';
import acme from 'acme-client';
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { OrderFailure } from '#features/network/https-domains/certificates/causes.ts';
import { privateKeyOf } from '#features/network/https-domains/certificates/keys.ts';
import type { Publish } from '#features/network/https-domains/certificates/provider.ts';
import { planCertificates } from '#features/network/https-domains/core/certificate-plan.ts';
import {
  accountThumbprint,
  challengeName,
  dnsChallenges,
  issuerKeys,
  orders,
} from '#features/network/https-domains/core/certificates.ts';
import { hookOutcome } from '#features/network/https-domains/core/hook.ts';
import { rotationWarning } from '#features/network/https-domains/core/certificate-rotation.ts';
import { rotateKeys } from '#features/cluster/key-rotation/core.ts';
import { accessDigest } from '#features/data/offsite/core.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { Command } from '#model/commands.ts';
import { monoMs, nodeId, wallMs } from '#model/ids.ts';
import { metaOf } from '#services/api/context.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { certificateCluster, launchCa, startCa } from '#test/features/network/https-domains/certificate-fixtures.ts';

vi.mock('#features/network/https-domains/core/hook.ts', async (original) => ({
  ...(await original<object>()),
  hookOutcome: vi.fn(() => 'none'),
}));

const SHOP = 'shop.example.org';

let useSharedCa: Awaited<ReturnType<typeof launchCa>>;

async function shop() {
  const cluster = await certificateCluster(1, RECORDS_VERSION);
  const ca = useSharedCa(cluster);
  await cluster.serve('shop', SHOP, `${SHOP}/api`);
  return { ...cluster, cluster, ca };
}

describe.skipIf(lacks('program:pebble', 'program:pebble-challtestsrv', 'program:openssl'))('the issuer', () => {
  const cleanUps: (() => unknown)[] = [];
  beforeAll(async () => {
    useSharedCa = await launchCa((cleanUp) => cleanUps.push(cleanUp));
  });
  afterAll(async () => {
    for (const cleanUp of cleanUps.reverse()) await cleanUp();
  });

  it('orders one certificate for a name, and none after down and up', async () => {
    const { api, ca, certificate, events, master, remove, serve, state, warnings } = await shop();
    await master().until(() => certificate(SHOP));
    const issued = certificate(SHOP) as NonNullable<ReturnType<typeof certificate>>;
    const key = createPrivateKey(privateKeyOf(api.dataKeys, issued));
    expect(key.asymmetricKeyDetails?.namedCurve).toBe('prime256v1');
    expect(new X509Certificate(issued.chain).checkPrivateKey(key)).toBe(true);
    expect(issued).toMatchObject({ names: [SHOP], source: 'acme', issuer: expect.stringContaining('Pebble') });
    remove('shop');
    await master().issuer.step();
    await serve('shop', SHOP);
    expect(planCertificates(state, Date.now())).toEqual({ due: new Map(), obsolete: [] });
    expect([ca.issued(), events(), warnings]).toEqual([1, ['certificate.issued'], []]);
  });

  it('gets one certificate whenever the master is replaced, and refuses what the old master sends late', async () => {
    const { api, ca, certificate, master, serve, state, remove } = await shop();
    remove('shop');
    // In the first case the step stores the account's key. In the others, step 1 stores the order and step 2 the certificate.
    const cases = [
      [1, false],
      [1, false],
      [1, true],
      [2, false],
      [2, true],
    ] as const;
    for (const [i, [step, isCommitted]] of cases.entries()) {
      const name = `shop${i}.example.org`;
      await ca.dns('add-a', { host: name, addresses: ['127.0.0.1'] });
      await serve(`shop${i}`, name);
      const sent: Command[] = [];
      const old = master({
        propose: async (command) => {
          if (sent.push(command) < step) return await api.driver.propose(command);
          if (isCommitted) await api.driver.propose(command);
          old.issuer.stop();
          return { ok: false, reason: 'timeout', message: 'no answer' };
        },
      });
      await old.until(() => sent.length === step);
      await master().until(() => certificate(name));
      const [stored, account] = [certificate(name), issuerKeys.get(state, 'account')?.public];
      for (const command of sent) await api.driver.propose(command);
      expect([certificate(name), issuerKeys.get(state, 'account')?.public]).toEqual([stored, account]);
      expect([orders.all(state).size, ca.issued()]).toEqual([0, i + 1]);
    }
  });

  it('gets one certificate while two peers act as master', async () => {
    const { ca, certificate, events, master } = await shop();
    const [one, other] = [master(), master()];
    await one.until(() => ca.count('POST /order-plz') > 0);
    await Promise.all([one.until(() => certificate(SHOP)), other.until(() => certificate(SHOP))]);
    expect([ca.issued(), events()]).toEqual([1, ['certificate.issued']]);
  });

  it('gets the certificate when another master is first both to answer the challenge and to finalize', async () => {
    const { ca, certificate, events, failure, master } = await shop();
    const { prototype } = acme.Client;
    const { completeChallenge, finalizeOrder } = prototype;
    // Each request is made twice, the first time for the other master.
    const answer = vi.spyOn(prototype, 'completeChallenge').mockImplementation(async function (this: acme.Client, one) {
      await completeChallenge.call(this, one);
      await expect.poll(() => ca.count('set VALID by completed challenge')).toBe(1);
      return await completeChallenge.call(this, one);
    });
    const finalize = vi.spyOn(prototype, 'finalizeOrder').mockImplementation(async function (
      this: acme.Client,
      ...args
    ) {
      await finalizeOrder.apply(this, args);
      return await finalizeOrder.apply(this, args);
    });
    onTestFinished(() => void vi.restoreAllMocks());
    await master().until(() => certificate(SHOP) ?? failure(SHOP));
    for (const request of [answer, finalize]) expect(request.mock.settledResults).toMatchObject([{ type: 'rejected' }]);
    expect([failure(SHOP), ca.issued(), events()]).toEqual([undefined, 1, ['certificate.issued']]);
  });

  it('renews once at two thirds of the lifetime, and keeps the old certificate through a failure', async () => {
    const { api, ca, call, certificate, events, failure, master } = await shop();
    // Each attempt starts with it.
    const attempts = vi.spyOn(api.driver, 'readCurrent');
    const reads = vi.spyOn(acme.Client.prototype, 'getAuthorizations');
    const { issuer, until } = master();
    await until(() => certificate(SHOP));
    // Pebble reuses one in a hundred valid authorizations even when told not to, and the renewal would then not fail.
    const [authorization] = await (reads.mock.results[0] ?? expect.unreachable()).value;
    await (reads.mock.contexts[0] as acme.Client).deactivateAuthorization(authorization);
    const first = certificate(SHOP) as NonNullable<ReturnType<typeof certificate>>;
    const twoThirds = Math.floor(first.notBefore + ((first.notAfter - first.notBefore) * 2) / 3);
    await ca.dns('clear-a', { host: SHOP });
    onTestFinished(async () => void (await ca.dns('add-a', { host: SHOP, addresses: ['127.0.0.1'] })));
    attempts.mockClear();
    const wall = vi.spyOn(api.clock, 'wall').mockReturnValue(wallMs(twoThirds - 1));
    await issuer.step();
    expect(attempts).not.toHaveBeenCalled();
    wall.mockReturnValue(wallMs(twoThirds));
    await until(() => failure(SHOP));
    expect(certificate(SHOP)).toBe(first);
    await ca.dns('add-a', { host: SHOP, addresses: ['127.0.0.1'] });
    expect(await call('POST', '/v1/domains/retry', {})).toEqual({ names: [SHOP] });
    await until(() => certificate(SHOP) !== first);
    expect([ca.issued(), failure(SHOP)]).toEqual([2, undefined]);
    expect(events()).toEqual(['certificate.issued', 'certificate.failed', 'certificate.renewed']);
  });

  it('updates the account for a new email, and replaces the certificate for a new CA', async () => {
    const { ca, certificate, cluster, configure, master, state } = await shop();
    const { until } = master();
    await until(() => certificate(SHOP));
    configure({ email: 'admin@example.org' });
    await until(() => issuerKeys.get(state, 'account')?.contact?.endsWith('admin@example.org'));
    expect(ca.count('POST /my-account/')).toBeGreaterThan(0);
    const other = await startCa(cluster);
    await until(() => certificate(SHOP)?.acmeUrl === other.settings.acmeUrl);
    expect([ca.issued(), other.issued()]).toEqual([1, 1]);
  });

  it('orders with the new account after a rotation of the keys', async () => {
    const { api, certificate, failure, master, state } = await shop();
    const { until } = master();
    await until(() => certificate(SHOP));
    const first = certificate(SHOP)?.chain;
    state.tables.get('certificate')?.set('gone.example.org', { ...certificate(SHOP) });
    expect(certificate('gone.example.org')).toBeDefined();
    const rotation = { number: 1, sealedKey: new Uint8Array(1) };
    const body = { rotation, targets: [], basis: accessDigest(state) };
    expect(await api.driver.propose(rotateKeys.create(metaOf(api), body))).toMatchObject({ result: { ok: true } });
    expect(rotationWarning(certificate(SHOP))).toContain('before the rotation');
    expect(certificate('gone.example.org')).toBeUndefined();
    await until(() => failure(SHOP) ?? certificate(SHOP)?.chain !== first);
    expect([failure(SHOP), rotationWarning(certificate(SHOP))]).toEqual([undefined, undefined]);
  });

  it('contacts no CA without a proxy, and waits 30 s for a broken machine', async () => {
    const { api, certificate, master, report, time } = await shop();
    // Each attempt starts with it.
    const attempts = vi.spyOn(api.driver, 'readCurrent');
    const reports = new Map([[nodeId('n2'), { served: [], refused: {} }]]);
    const { issuer, until } = master({ proxies: async () => reports });
    vi.spyOn(api.clock, 'mono').mockImplementation(() => monoMs(time.aheadMs));
    for (const aheadMs of [0, 60_000, 61_000, 80_000]) {
      time.aheadMs = aheadMs;
      if (aheadMs === 61_000) reports.set(nodeId('n1'), report());
      await issuer.step();
    }
    expect(attempts).not.toHaveBeenCalled();
    time.aheadMs = 92_000;
    await until(() => certificate(SHOP));
    expect(attempts).toHaveBeenCalledOnce();
  });

  it('names the cause of each failure', async () => {
    const { ca, configure, failure, master, serve } = await shop();
    const expected = {
      'nowhere.example.org': ['no-address', 'add an A or AAAA record'],
      'elsewhere.example.org': ['points-elsewhere', 'points to 127.0.0.9, which is no machine'],
      'closed.example.org': ['port-closed', 'open that port'],
      'blocked.example.org': ['ca-refused', 'forbidden by policy'],
      '*.example.org': ['needs-hook', 'issuer: cluster'],
    };
    configure({ address: '127.0.0.8' });
    await ca.dns('add-a', { host: 'elsewhere.example.org', addresses: ['127.0.0.9'] });
    await ca.dns('add-a', { host: 'closed.example.org', addresses: ['127.0.0.8'] });
    await serve('others', ...Object.keys(expected));
    await master().until(() => Object.keys(expected).every(failure));
    for (const [name, [kind, text = '']] of Object.entries(expected))
      expect(failure(name), name).toMatchObject({ kind, message: expect.stringContaining(text) });
  });

  it('tells a CA that cannot be reached from one with an unknown root', async () => {
    const cluster = await certificateCluster();
    const { settings } = useSharedCa(await certificateCluster());
    await cluster.serve('shop', SHOP);
    for (const [acmeUrl, text] of [
      [`https://127.0.0.1:${await freePort()}/dir`, 'ECONNREFUSED'],
      [settings.acmeUrl, '--acme-root'],
    ] as const) {
      cluster.configure({ acmeUrl });
      await cluster.master().until(() => cluster.failure(SHOP));
      expect(cluster.failure(SHOP)).toMatchObject({ kind: 'ca-unreachable', message: expect.stringContaining(text) });
    }
  });

  it('answers the DNS challenge of a wildcard once the hook has published it', async () => {
    const { ca, certificate, master, serve, state } = await shop();
    vi.mocked(hookOutcome).mockReturnValue('running');
    await serve('all', '*.example.org');
    const { until } = master();
    await until(() => dnsChallenges(state).length > 0);
    expect(dnsChallenges(state)).toEqual([{ name: '_acme-challenge.example.org', value: expect.any(String) }]);
    for (const { name, value } of dnsChallenges(state)) await ca.dns('set-txt', { host: `${name}.`, value });
    vi.mocked(hookOutcome).mockReturnValue('applied');
    await until(() => certificate('*.example.org'));
    expect(dnsChallenges(state)).toEqual([]);
  });

  it("validates an ordinary name through the hook, and waits for a record that appears after the hook's run", async () => {
    const { ca, certificate, configure, events, master, remove, serve, state } = await shop();
    const name = 'late.example.org';
    remove('shop');
    configure({ challenge: 'dns' });
    vi.mocked(hookOutcome).mockReturnValue('applied');
    await serve('late', name);
    const lookups = vi.spyOn(Resolver.prototype, 'resolveTxt');
    const { until } = master({ proxies: async () => new Map() });
    await until(() => lookups.mock.settledResults.some(({ type }) => type === 'rejected'));
    const [{ name: host, value } = expect.unreachable()] = dnsChallenges(state);
    expect([host, ca.count('POST /chalZ/')]).toEqual([`_acme-challenge.${name}`, 0]);
    await ca.dns('set-txt', { host: `${host}.`, value });
    await until(() => certificate(name));
    expect(events()).toEqual(['certificate.issued']);
  });

  it('asks the CA after the limit for a record, and reports that the record is missing', async () => {
    const { failure, master, remove, serve, time } = await shop();
    const name = '*.late.example.org';
    remove('shop');
    vi.mocked(hookOutcome).mockReturnValue('applied');
    await serve('never', name);
    const lookups = vi.spyOn(Resolver.prototype, 'resolveTxt').mockClear();
    const { until } = master();
    await until(() => lookups.mock.calls.length > 0);
    time.aheadMs = 120_000;
    await until(() => failure(name));
    expect(failure(name)).toMatchObject({
      kind: 'no-txt',
      message: expect.stringContaining(`TXT record at ${challengeName(name)}`),
    });
  });

  async function withProvider(...names: string[]) {
    const made = await shop();
    vi.mocked(hookOutcome).mockReturnValue('none');
    made.remove('shop');
    made.configure({ dnsProvider: 'example' });
    await made.serve('app', ...names);
    const calls: string[] = [];
    const publish: Publish = async ({ name, token }) => {
      const host = `${challengeName(name)}.`;
      const value = hash('sha256', `${token}.${accountThumbprint(made.state)}`, 'base64url');
      await made.ca.dns('set-txt', { host, value });
      calls.push('publish');
      return async () => calls.push('withdraw') && (await made.ca.dns('clear-txt', { host }));
    };
    return { ...made, calls, publish };
  }

  it('has the provider publish one record at a time', async () => {
    const { calls, certificate, master, publish } = await withProvider('one.example.org', '*.one.example.org');
    await master({ publish }).until(() => calls.length === 4);
    expect(calls).toEqual(['publish', 'withdraw', 'publish', 'withdraw']);
    for (const name of ['one.example.org', '*.one.example.org']) expect(certificate(name)?.names).toEqual([name]);
  });

  it('finishes the order of a master that died after publishing, without a second record', async () => {
    const { ca, calls, certificate, master, publish } = await withProvider('two.example.org');
    const old = master({ publish: (challenge) => publish(challenge).then(() => new Promise(() => {})) });
    await old.until(() => calls.length > 0);
    await master({ publish }).until(() => certificate('two.example.org'));
    expect([calls, ca.count('Added order'), ca.issued()]).toEqual([['publish'], 1, 1]);
  });

  it('keeps the order through a missing secret and a failure of the provider', async () => {
    const name = 'three.example.org';
    const { ca, call, certificate, configure, failure, master, publish, secret } = await withProvider(name);
    configure({ dnsSecret: 'dns' });
    const flaky = vi.fn(publish).mockRejectedValueOnce(new OrderFailure('provider-failed', 'no'));
    const { until } = master({ publish: flaky });
    await until(() => failure(name)?.kind === 'needs-secret');
    await secret('dns', 'TOKEN=abc');
    await call('POST', '/v1/domains/retry', {});
    await until(() => failure(name)?.kind === 'provider-failed');
    await call('POST', '/v1/domains/retry', {});
    await until(() => certificate(name));
    expect(ca.count('Added order')).toBe(1);
  });

  it('binds the account to an external one, and only once', async () => {
    const cluster = await certificateCluster(1, 11);
    const { certificate, configure, failure, master, secret, serve } = cluster;
    const key = Buffer.alloc(32, 0xfb).toString('base64url');
    const ca = await startCa(cluster, { externalAccountBindingRequired: true, externalAccountMACKeys: { kid: key } });
    await secret('right', `${key}\n`);
    await secret('wrong', 'A'.repeat(43));
    await serve('shop', SHOP);
    const { until } = master();
    await until(() => failure(SHOP));
    expect(failure(SHOP)?.message).toContain('--eab-key-id');
    configure({ eabKeyId: 'kid', eabSecret: 'wrong' });
    await until(() => failure(SHOP));
    expect(failure(SHOP)?.kind).toBe('ca-refused');
    configure({ eabSecret: 'right' });
    await until(() => certificate(SHOP));
    configure({ eabSecret: 'wrong' });
    await ca.dns('add-a', { host: 'blog.example.org', addresses: ['127.0.0.1'] });
    await serve('blog', 'blog.example.org');
    await until(() => certificate('blog.example.org'));
    expect(ca.issued()).toBe(2);
  });
});

import { X509Certificate } from 'node:crypto';
import { describe, expect, it } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { caCertificate } from '#features/cluster/api-access/certificates.ts';
import { refusal } from '#features/network/https-domains/certificates/causes.ts';
import { privateKeyOf } from '#features/network/https-domains/certificates/keys.ts';
import { recordAttempt } from '#features/network/https-domains/core/certificate-commands.ts';
import {
  afterFailure,
  basisDigest,
  basisOf,
  planCertificates,
  renewalTime,
} from '#features/network/https-domains/core/certificate-plan.ts';
import {
  type Certificate,
  certificates,
  type Order,
  ownCertificates,
} from '#features/network/https-domains/core/certificates.ts';
import { setManagedTask, managedSpec, proxyDocument } from '#features/network/https-domains/core/managed-tasks.ts';
import { DEFAULT_IMAGE, PROXY_TASK, settingsOf } from '#features/network/https-domains/model.ts';
import { domainRestore } from '#features/network/https-domains/restore.ts';
import type { ExportView } from '#features/data/export/view.ts';
import type { TaskToRestore } from '#features/restore-hooks.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { metaOf } from '#services/api/context.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { type CertificateCluster, certificateCluster, EC_KEY, selfSigned } from './certificate-fixtures.ts';

const SHOP = 'shop.example.org';
const PRIVATE = 'shop.internal';
const acmeUrl = 'https://127.0.0.1:1/dir';
const MINUTE = 60_000;
const DAY = 1440 * MINUTE;
const OWN = '/v1/domains/certificates';

async function cluster(seed?: number) {
  const made = await certificateCluster(seed);
  made.configure({ acmeUrl });
  const plan = (aheadMs = 0) => planCertificates(made.state, made.api.clock.wall() + aheadMs);
  const record = (
    name: string,
    result: { order?: Order; certificate?: Certificate },
    basis = basisOf(made.state, name),
  ) => made.api.driver.propose(recordAttempt.create(metaOf(made.api), { name, basis: basisDigest(basis), ...result }));
  return { ...made, plan, record, due: (aheadMs = 0) => Object.fromEntries(plan(aheadMs).due) };
}

function issued(chain = 'first'): Certificate {
  const times = { notBefore: Date.now(), notAfter: Date.now() + 90 * DAY };
  const renewAt = renewalTime(times, Date.now());
  return {
    names: [SHOP],
    source: 'acme',
    issuer: 'CA',
    chain,
    sealedKey: new Uint8Array(1),
    ...times,
    renewAt,
    acmeUrl,
  };
}

const failed = (kind: 'port-closed' | 'ca-unreachable', at: number, order: Order = { at, rejections: 0 }) =>
  afterFailure(order, { kind, message: '' }, at);

describe('what is due', () => {
  it('is one certificate for each name, from the issuer that fits it', async () => {
    const { due, serve } = await cluster();
    const chosen = [
      { name: 'a.example.org/x', issuer: 'cluster' },
      'a.example.org',
      { name: 'b.corp', issuer: 'acme' },
    ];
    await serve('shop', SHOP, `${SHOP}/api`, 'nas', '*.home.arpa', 'internal.example.org', ...chosen);
    expect(due()).toEqual({
      [SHOP]: 'acme',
      nas: 'cluster',
      '*.home.arpa': 'cluster',
      'internal.example.org': 'acme',
      'a.example.org': 'cluster',
      'b.corp': 'acme',
    });
  });

  it('is a renewal at two thirds, and a replacement for another issuer or CA', async () => {
    const { configure, due, record, remove, serve } = await cluster();
    await serve('shop', SHOP);
    await record(SHOP, { certificate: issued() });
    expect([due(59 * DAY), due(61 * DAY)]).toEqual([{}, { [SHOP]: 'acme' }]);
    configure({ acmeUrl: `${acmeUrl}2` });
    expect(due()).toEqual({ [SHOP]: 'acme' });
    remove('shop');
    await serve('shop', { name: SHOP, issuer: 'cluster' });
    expect(due()).toEqual({ [SHOP]: 'cluster' });
  });

  it('is not at once another order for a certificate that arrives old', () => {
    expect(renewalTime({ notBefore: 0, notAfter: 90 * DAY }, 70 * DAY)).toBe(70 * DAY + 60 * MINUTE);
  });

  it('keeps an unused certificate until it expires, and a used one beyond', async () => {
    const { plan, record, remove, serve } = await cluster();
    await serve('shop', SHOP);
    await record(SHOP, { certificate: issued() });
    expect(plan(91 * DAY).obsolete).toEqual([]);
    remove('shop');
    expect([plan(89 * DAY).obsolete, plan(91 * DAY).obsolete]).toEqual([[], [`certificate/${SHOP}`]]);
  });

  it('allows five rejections in the first hour, then backs off to a day, and asks an unreachable CA sooner', () => {
    const attempts = (kind: Parameters<typeof failed>[0], length = 8): number[] => {
      let order: Order | undefined;
      return Array.from({ length }, () => (order = failed(kind, order?.failure?.retryAt ?? 0, order)).at);
    };
    expect(attempts('port-closed', 12).map((at) => at / MINUTE)).toEqual([
      0, 1, 6, 21, 51, 111, 231, 471, 951, 1911, 3351, 4791,
    ]);
    expect(attempts('ca-unreachable').map((at) => at / 1000)).toEqual([0, 10, 30, 70, 150, 310, 630, 1230]);
  });

  it('pauses through down and up, until a retry or a change of the settings', async () => {
    const { call, configure, due, plan, record, remove, serve } = await cluster();
    await serve('shop', SHOP);
    for (const reset of [
      () => call('POST', '/v1/domains/retry', { name: SHOP }),
      () => configure({ email: 'a@example.org' }),
    ]) {
      await record(SHOP, { order: failed('port-closed', Date.now()) });
      remove('shop');
      expect(plan().obsolete).toEqual([]);
      await serve('shop', SHOP);
      expect([due(), due(2 * MINUTE)]).toEqual([{}, { [SHOP]: 'acme' }]);
      await reset();
      expect(due()).toEqual({ [SHOP]: 'acme' });
    }
    await expect(call('POST', '/v1/domains/retry', { name: 'other' })).rejects.toThrow('not_found');
  });

  it('refuses the result of an attempt that another has overtaken', async () => {
    const { certificate, record, state } = await cluster();
    const basis = basisOf(state, SHOP);
    await record(SHOP, { certificate: issued('newer') });
    expect(await record(SHOP, { certificate: issued('older') }, basis)).toMatchObject({ result: { code: 'stale' } });
    expect(certificate(SHOP)?.chain).toBe('newer');
  });
});

it("bounds and cleans a CA's text", () => {
  expect(refusal({ detail: `a\u001b[2J\nb${'c'.repeat(5000)}` }).message).toMatch(
    /^the CA refused; correct .* The CA said: a \[2J bc{393}$/,
  );
});

it("issues a private name's certificate from the CA of task-org ca, and deletes it once unused and expired", async () => {
  const { api, call, certificate, master, remove, serve, state, time } = await cluster();
  await serve('shop', PRIVATE);
  const { until } = master();
  await until(() => certificate(PRIVATE));
  const leaf = new X509Certificate(certificate(PRIVATE)?.chain ?? '');
  expect([leaf.subject, leaf.checkHost(PRIVATE)]).toEqual([`CN=${PRIVATE}`, PRIVATE]);
  for (const pem of [await caCertificate(api), (await call('GET', '/v1/domains/ca')).pem]) {
    const ca = new X509Certificate(pem);
    expect(leaf.checkIssued(ca) && leaf.verify(ca.publicKey)).toBe(true);
  }
  remove('shop');
  time.aheadMs = 91 * DAY;
  await until(() => certificates.all(state).size === 0);
});

describe.skipIf(lacks('program:openssl'))('an own certificate', () => {
  it('wins while it is valid, and stops orders', async () => {
    const { call, certificate, due, record, serve, time } = await cluster();
    await serve('shop', SHOP, 'b.example.org', 'a.b.example.org');
    await record(SHOP, { certificate: issued() });
    const added = await call('POST', OWN, selfSigned('DNS:*.Example.org,IP:127.0.0.1'));
    expect(added).toMatchObject({ names: ['*.example.org'], domains: ['b.example.org', SHOP] });
    expect(JSON.stringify(added)).not.toMatch(/key/i);
    expect([certificate(SHOP)?.source, due()]).toEqual(['own', { 'a.b.example.org': 'acme' }]);
    time.aheadMs = 31 * DAY;
    expect([certificate(SHOP)?.source, certificate('b.example.org')?.source]).toEqual(['acme', 'own']);
    expect(due()).toHaveProperty(['b.example.org']);
    await call('DELETE', `${OWN}/${added.id}`);
    expect(certificate('b.example.org')).toBeUndefined();
    await expect(call('DELETE', `${OWN}/${SHOP}`)).rejects.toThrow('not_found');
  });

  it('is refused unless Caddy can serve it', async () => {
    const { call, state, time } = await cluster();
    const name = `DNS:${SHOP}`;
    const good = selfSigned(name);
    const cases = [
      ['does not belong', { ...good, key: selfSigned(name).key }],
      ['contains a private key', { ...good, chain: good.chain + good.key }],
      ['chain cannot be read', { ...good, chain: good.chain + good.chain.slice(0, 200) }],
      ['chain cannot be read', { ...good, chain: 'text' }],
      ['key cannot be read', { ...good, key: good.chain }],
      ['is encrypted', { ...good, key: good.key.replaceAll('PRIVATE', 'ENCRYPTED PRIVATE') }],
      ['not supported', selfSigned(name, '-newkey rsa:1024')],
      ['not supported', selfSigned(name, '-newkey ec -pkeyopt ec_paramgen_curve:secp256k1')],
      ['unusual encoding', selfSigned(name, `${EC_KEY} -pkeyopt ec_param_enc:explicit`)],
      ['negative serial', selfSigned(name, `${EC_KEY} -set_serial -5`)],
      ['malformed alternative name', selfSigned(`${name},DNS:bücher.example.org`)],
      ['0 DNS names', selfSigned('IP:127.0.0.1')],
    ] as const;
    for (const [message, pair] of cases) await expect(call('POST', OWN, pair), message).rejects.toThrow(message);
    const tooLong = await call('POST', OWN, { ...good, key: good.key.repeat(100) }).catch(String);
    expect(tooLong).toContain('invalid_input');
    expect(tooLong).not.toContain('BEGIN');
    for (const [days, message] of [
      [31, 'expired at'],
      [-1, 'not valid before'],
    ] as const) {
      time.aheadMs = days * DAY;
      await expect(call('POST', OWN, good)).rejects.toThrow(message);
    }
    expect(ownCertificates.all(state).size).toBe(0);
  });
});

describe.skipIf(lacks('program:openssl'))('a restore', () => {
  async function exported() {
    const old = await cluster();
    await old.serve('shop', PRIVATE);
    await old.serve('blog', 'blog.example.org');
    await old.call('POST', OWN, selfSigned('DNS:blog.example.org'));
    await old.master().until(() => old.certificate(PRIVATE));
    const spec = managedSpec(proxyDocument(DEFAULT_IMAGE));
    await old.api.driver.propose(setManagedTask.create(metaOf(old.api), { name: PROXY_TASK, spec, digest: '' }));
    const view: ExportView = await old.call('GET', '/v1/export');
    const restore = ({ call }: CertificateCluster, only?: string) => {
      const client = { json: call, get: (path: string) => call('GET', path) } as unknown as ApiClient;
      const tasks = only ? (view.tasks.filter(({ name }) => name === only) as TaskToRestore[]) : undefined;
      return domainRestore(
        client,
        { clusterId: view.clusterId, records: view.records ?? [], dataKeys: old.api.dataKeys },
        tasks,
      );
    };
    return { old, view, restore };
  }

  it('brings back certificates, settings and the CA under another data key, and not the proxy', async () => {
    const { old, view, restore } = await exported();
    expect([view.tasks.map(({ name }) => name), view.managedImages]).toEqual([
      ['shop', 'blog'],
      [normalizeImage(DEFAULT_IMAGE)],
    ]);
    const next = await certificateCluster(2);
    for (const _again of [false, true]) expect(await restore(next).importRecords?.()).toEqual([]);
    await next.serve('shop', PRIVATE, 'blog.example.org');
    expect([planCertificates(next.state, Date.now()).due.size, settingsOf(next.state)]).toEqual([0, { acmeUrl }]);
    for (const name of [PRIVATE, 'blog.example.org']) {
      const keyIn = ({ api, certificate }: CertificateCluster) =>
        privateKeyOf(api.dataKeys, certificate(name) as Certificate);
      expect(keyIn(next)).toBe(keyIn(old));
    }
    await next.serve('new', 'new.internal');
    await next.master().until(() => next.certificate('new.internal'));
    const ca = new X509Certificate((await old.call('GET', '/v1/domains/ca')).pem);
    const leaf = new X509Certificate(next.certificate('new.internal')?.chain ?? '');
    expect(leaf.checkIssued(ca) && leaf.verify(ca.publicKey)).toBe(true);
  });

  it("of one task brings only that task's certificates, and the proxy's image", async () => {
    const next = await certificateCluster(2);
    const blog = (await exported()).restore(next, 'blog');
    await blog.importRecords?.();
    expect([next.certificate('blog.example.org')?.source, next.certificate(PRIVATE)]).toEqual(['own', undefined]);
    expect(blog.images).toEqual([normalizeImage(DEFAULT_IMAGE)]);
  });

  it('keeps the issuers of a cluster that has domains, and says so', async () => {
    const next = await cluster(2);
    next.configure({ acmeUrl: `${acmeUrl}2` });
    await next.serve('new', 'new.internal');
    await next.master().until(() => next.certificate('new.internal'));
    const problems = await (await exported()).restore(next).importRecords?.();
    expect(problems).toEqual([expect.stringContaining(`${acmeUrl}2`), expect.stringContaining('domain ca')]);
    expect(next.certificate(PRIVATE)).toBeUndefined();
  });
});

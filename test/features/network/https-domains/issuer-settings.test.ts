import { expect, it } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { bindingOf, providerVariables } from '#features/network/https-domains/certificates/credentials.ts';
import { type DomainSettings, settingsOf } from '#features/network/https-domains/model.ts';
import { domainRestore } from '#features/network/https-domains/restore.ts';
import type { ExportView } from '#features/data/export/view.ts';
import type { TaskToRestore } from '#features/restore-hooks.ts';
import { secretRestore } from '#features/applications/secrets/restore.ts';
import { type CertificateCluster, certificateCluster } from './certificate-fixtures.ts';

const SETTINGS: DomainSettings = {
  acmeUrl: 'https://127.0.0.1:1/dir',
  challenge: 'dns',
  dnsProvider: 'example',
  dnsSecret: 'dns',
  dnsResolver: '[::1]:5353',
  legoImage: 'lego:4',
  eabKeyId: 'kid',
  eabSecret: 'eab',
};

const configure = ({ call }: CertificateCluster, set: DomainSettings) =>
  call('POST', '/v1/domains/settings', { set, reset: [] });

async function withSecrets(version = 11) {
  const cluster = await certificateCluster(1, version);
  await cluster.secret('dns', '# a comment\nAPI_TOKEN="hidden one"\rTTL=60\n');
  await cluster.secret('eab', 'hidden_key\n');
  return cluster;
}

it.each<[DomainSettings, string]>([
  [{ dnsSecret: 'dns' }, 'add --dns-provider'],
  [{ dnsProvider: 'example', dnsSecret: 'none' }, 'there is no secret none'],
  [{ dnsProvider: 'example', dnsSecret: 'eab' }, 'must have lines such as'],
  [{ dnsProvider: 'example', dnsSecret: 'of-stack' }, 'belongs to the stack shop'],
  [{ dnsProvider: '--help' }, 'dnsProvider'],
  [{ eabKeyId: 'kid' }, 'give both'],
  [{ eabKeyId: 'kid', eabSecret: 'dns' }, 'only the HMAC key'],
  [{ dnsResolver: 'dns.example.org' }, 'expected IP or IP:PORT'],
  [{ dnsResolver: '127.0.0.1:0' }, 'expected IP or IP:PORT'],
])('refuses %j without quoting a secret', async (set, text) => {
  const cluster = await withSecrets();
  await cluster.secret('of-stack', 'TOKEN=hidden', 'shop');
  const error = await configure(cluster, set).catch(String);
  expect(error).toContain(text);
  expect(error).not.toContain('hidden');
  expect(settingsOf(cluster.state)).toEqual({});
});

it('names the lines of the credentials that have another syntax, without quoting them', async () => {
  const cluster = await withSecrets();
  const sound = ['', '# a comment', 'export A = b # why', 'KEY="two', 'lines"', "B='a#b'"];
  await cluster.secret('mixed', [...sound, 'C: hidden', '[default]', 'D=hid#den', 'E=hidden;'].join('\r\n'));
  expect(await configure(cluster, { dnsProvider: 'example', dnsSecret: 'mixed' })).toMatchObject({
    warnings: [7, 8, 9, 10].map(
      (line) => `line ${line} of secret mixed may be skipped or misread; write it as NAME='VALUE'`,
    ),
  });
  expect(await configure(cluster, { dnsSecret: 'dns' })).not.toHaveProperty('warnings');
});

it.each(['dns', 'eab'])('keeps the secret of --%s-secret until the setting is reset', async (name) => {
  const cluster = await withSecrets(12);
  await configure(cluster, SETTINGS);
  const remove = () => cluster.call('DELETE', `/v1/secrets/${name}`);
  await expect(remove()).rejects.toThrow(`used by domain configure --${name}-secret`);
  await cluster.call('POST', '/v1/domains/settings', { set: {}, reset: ['dnsSecret', 'eabKeyId', 'eabSecret'] });
  expect(await remove()).toMatchObject({ changed: true });
});

async function restore(old: CertificateCluster, isPartial: boolean) {
  await old.serve('shop', 'shop.example.org');
  const view: ExportView = await old.call('GET', '/v1/export');
  const exported = { clusterId: view.clusterId, records: view.records ?? [], dataKeys: old.api.dataKeys };
  const next = await certificateCluster(2, 11);
  const client = { json: next.call, get: (path: string) => next.call('GET', path) } as unknown as ApiClient;
  const only = isPartial ? (view.tasks as TaskToRestore[]) : undefined;
  await secretRestore(client, exported, only).importRecords?.();
  return { ...next, problems: await domainRestore(client, exported, only).importRecords?.() };
}

it.each([false, true])(
  'restores the settings and their secrets under another data key (single tasks: %s)',
  async (isPartial) => {
    const old = await withSecrets();
    await configure(old, SETTINGS);
    const { api, state, problems } = await restore(old, isPartial);
    expect([problems, settingsOf(state)]).toEqual([[], SETTINGS]);
    expect(Object.fromEntries(providerVariables(state, api.dataKeys, SETTINGS))).toEqual({
      API_TOKEN: 'hidden one',
      TTL: '60',
    });
    expect(bindingOf(state, api.dataKeys, SETTINGS)).toEqual({ kid: 'kid', hmacKey: 'hidden_key' });
  },
);

it('restores the rest if a secret was removed before the export', async () => {
  const old = await withSecrets();
  await configure(old, SETTINGS);
  await old.call('DELETE', '/v1/secrets/dns');
  const { state, problems } = await restore(old, false);
  expect(problems).toEqual([expect.stringContaining('there is no secret dns')]);
  expect(settingsOf(state)).toEqual({ ...SETTINGS, dnsSecret: undefined });
});

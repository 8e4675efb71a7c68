import { expect, it } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { settingsOf } from '#features/network/https-domains/model.ts';
import { domainRestore } from '#features/network/https-domains/restore.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { type CertificateCluster, certificateCluster } from './certificate-fixtures.ts';

const PATH = '/v1/domains/settings';
const trust = ({ call }: CertificateCluster, ...trustedProxies: string[]) =>
  call('POST', PATH, { set: { trustedProxies }, reset: [] });

it('takes addresses and ranges as trusted proxies, and nothing that Caddy would refuse', async () => {
  const cluster = await certificateCluster(1, 11);
  const good = ['192.0.2.1', '198.51.100.0/24', '2001:DB8::/32', '::1'];
  expect(await trust(cluster, ...good)).toMatchObject({ trustedProxies: good });
  const bad = [
    '10.0.0.0/33',
    '::/129',
    '10.0.0.0/08',
    '010.0.0.1',
    '10.1',
    '0.0.0.0/0',
    'cdn.example',
    '::1 }',
    'fe80::1%eth0',
    '',
  ];
  for (const range of bad)
    await expect(trust(cluster, '::1', range), range).rejects.toThrow(/trustedProxies.*192.0.2.0/);
  expect(settingsOf(cluster.state).trustedProxies).toEqual(good);
  expect(await cluster.call('POST', PATH, { set: {}, reset: ['trustedProxies'] })).not.toHaveProperty('trustedProxies');
});

it('restores the trusted proxies, and the former default image of an export that has no other', async () => {
  const [old, next] = [await certificateCluster(1, 11), await certificateCluster(2, 11)];
  await trust(old, '::1');
  await old.serve('shop', 'shop.internal');
  const images = [{ name: normalizeImage('caddy:2.11') }];
  const exported = { ...(await old.call('GET', '/v1/export')), dataKeys: old.api.dataKeys, images };
  const client = { json: next.call, get: (path: string) => next.call('GET', path) } as unknown as ApiClient;
  await domainRestore(client, exported).importRecords?.();
  expect(settingsOf(next.state)).toEqual({ image: 'caddy:2.11', trustedProxies: ['::1'] });
});

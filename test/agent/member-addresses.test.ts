import { expect, test } from 'vitest';
import { isRecordOutdated, membersInToken, publishedAddresses, tokenAddresses } from '#agent/member-addresses.ts';
import type { KnownPeer } from '#core/peer/topology.ts';
import { clusterId, nodeId, wallMs } from '#model/ids.ts';
import { encodeToken } from '#model/token.ts';

const ip = (host: string): string => `/ip4/${host}/tcp/7420`;
const peer = (id: string, ...addresses: string[]): KnownPeer => ({ id: nodeId(id), addresses });

test('a token made behind NAT names the public member before the others, within 16 addresses', () => {
  const many = (net: number): string[] => Array.from({ length: 20 }, (_, i) => ip(`192.168.${net}.${i + 1}`));
  const homes = [1, 2, 3, 4, 5].map((n) => peer(`home${n}`, ...many(n)));
  const vm = peer('vm', ip('10.0.0.2'), ip('172.17.0.1'), ip('203.0.113.7'));
  const self = peer('self', '/dns/home.example.org/tcp/1', ...many(0));
  const others = [peer('dead', ip('203.0.113.9')), ...homes, vm];
  const addresses = tokenAddresses(self, others, (id) => (id === 'dead' ? undefined : 'other'));
  expect(addresses).toHaveLength(16);
  expect(addresses[0]).toBe('/dns/home.example.org/tcp/1/p2p/self');
  expect(addresses.slice(8, 10)).toEqual([`${ip('10.0.0.2')}/p2p/vm`, `${ip('203.0.113.7')}/p2p/vm`]);
});

test('an announced IP address replaces those listened on, and a name precedes them', () => {
  expect(publishedAddresses([ip('203.0.113.7')], [ip('10.0.0.2')])).toEqual([ip('203.0.113.7')]);
  expect(publishedAddresses(['/dns/vm/tcp/1'], [ip('10.0.0.2')])).toEqual(['/dns/vm/tcp/1', ip('10.0.0.2')]);
});

test('the record follows announced and public addresses and that of the LAN, and no others', () => {
  const [lan, outside] = [ip('192.168.1.10'), ip('203.0.113.7')];
  expect(isRecordOutdated([lan], [], [lan, ip('172.17.0.1'), ip('127.0.0.1')])).toBe(false);
  expect(isRecordOutdated([], [], [lan, ip('127.0.0.1')])).toBe(true);
  expect(isRecordOutdated([], [], [ip('127.0.0.1')])).toBe(false);
  expect(isRecordOutdated([lan], [], [lan, outside])).toBe(true);
  expect(isRecordOutdated([lan, outside], [], [lan])).toBe(false);
  expect(isRecordOutdated([lan], [ip('10.0.0.9')], [ip('10.0.0.9')])).toBe(true);
});

test('only a valid token of its own cluster introduces members', () => {
  const id = '12D3KooWNns3fjq6RQ4RSgpvwqdLKNMoRS7NkGhX55FKbZvhiid6';
  const cluster = clusterId('a'.repeat(24));
  const addresses = [`${ip('10.0.0.2')}/p2p/${id}`];
  const join = encodeToken({
    clusterId: cluster,
    invitationId: 'i',
    key: new Uint8Array(32),
    expiresAt: wallMs(9),
    addresses,
  });
  const settings = { join, joinAddress: [ip('203.0.113.7')] };
  expect(membersInToken(settings, cluster, 8)).toEqual([peer(id, ip('203.0.113.7'), ip('10.0.0.2'))]);
  expect(membersInToken(settings, cluster, 9)).toEqual([]);
  expect(membersInToken(settings, clusterId('b'.repeat(24)), 8)).toEqual([]);
});

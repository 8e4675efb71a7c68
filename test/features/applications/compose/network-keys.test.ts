import { expect, it } from 'vitest';
import { networkingConfig } from '#adapters/docker/container-network.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { ZoneIndex } from '#features/network/dns/core-lookup.ts';
import { buildZone, type TaskEntry } from '#features/network/dns/core.ts';
import { errorsOf, load } from './project.ts';

const project = (service: object, network: object = {}) =>
  load(
    JSON.stringify({
      services: { db: { image: 'a' }, web: { image: 'a', ...service } },
      networks: { default: network, back: {} },
    }),
  );
const attached = (keys: object) => ({ networks: { default: keys } });
const MAC = '02:00:00:00:00:0a';

it.each<[object, object, object]>([
  [{ mac_address: MAC.toUpperCase() }, {}, { macAddress: MAC }],
  [attached({ mac_address: MAC, priority: 1, gw_priority: 1, interface_name: 'eth0' }), {}, { macAddress: MAC }],
  [{ links: ['db', 'db:sql'], external_links: ['old', 'old:cache'] }, {}, { links: ['shop-db:sql', 'old:cache'] }],
  [{ network_mode: 'bridge', links: ['db'] }, {}, { links: ['shop-db:db'] }],
  [{}, { enable_ipv6: true, ipam: { config: [{ subnet: '172.20.0.0/16' }] } }, {}],
  [{}, { enable_ipv4: true, driver_opts: { 'com.docker.network.driver.mtu': 1400 } }, {}],
])('accepts %j in a network with %j', (service, network, spec) => {
  expect(translateProject(project(service, network)).tasks.at(-1)?.spec).toMatchObject({ name: 'shop-web', ...spec });
});

it.each<[object, object, string]>([
  [{ mac_address: '01:00:00:00:00:01' }, {}, 'a unicast MAC address'],
  [{ mac_address: MAC, scale: 2 }, {}, 'belongs to one replica'],
  [{ mac_address: MAC, networks: { back: { mac_address: '02:00:00:00:00:0b' } } }, {}, 'one interface'],
  [attached({ interface_name: 'lan0' }), {}, 'one interface'],
  [attached({ driver_opts: { 'com.docker.network.endpoint.sysctls': 'a=1' } }), {}, 'sysctls'],
  [attached({ link_local_ips: ['169.254.0.9'] }), {}, 'link_local_ips: is not supported'],
  [{}, { enable_ipv4: false }, 'enable_ipv4: cannot be false'],
  [{}, { driver: 'weave' }, 'driver: is not supported'],
  [{}, { driver: 'macvlan', driver_opts: { macvlan_mode: 'private' } }, 'macvlan_mode: is not supported'],
])('refuses %j in a network with %j', (service, network, message) => {
  expect(errorsOf(() => translateProject(project(service, network)))).toContain(message);
});

it('gives the MAC address to the engine where older and newer ones read it', () => {
  const replica = { spec: { macAddress: MAC }, network: { name: 'bridge0', address: '10.0.0.2' } } as DesiredReplica;
  expect(networkingConfig(replica)).toMatchObject({
    MacAddress: MAC,
    NetworkingConfig: { EndpointsConfig: { bridge0: { MacAddress: MAC } } },
  });
});

it("resolves a link's alias only for its own service, and a shared alias to the service that runs", () => {
  const task = (name: string, vip: string, more: Partial<TaskEntry> = {}): TaskEntry => {
    const aliases = name === 'blue' || name === 'green' ? ['db'] : [];
    return { name, vip, networks: [{ name: 'back', aliases }], ingress: [], replicas: [], ...more };
  };
  const tasks = [
    task('blue', '10.1.0.1', { isStopped: true }),
    task('green', '10.1.0.2'),
    task('linked', '10.1.0.3', { links: ['blue:db', 'green:sql', 'hidden:other'] }),
    task('plain', '10.1.0.4'),
    task('hidden', '10.1.0.5', { networks: [{ name: 'elsewhere', aliases: [] }] }),
  ];
  const clients = ['linked', 'plain', 'hidden'].map((name, i) => ({ task: name, slot: 0, address: `10.0.0.${i}` }));
  const index = new ZoneIndex(buildZone({ domain: 'test', master: undefined, machines: [], tasks, clients }));
  expect(index.lookup('db', '10.0.0.0')).toMatchObject([{ addresses: ['10.1.0.1'] }]);
  expect(index.lookup('db', '10.0.0.1')).toMatchObject([{ addresses: ['10.1.0.2'] }]);
  expect(index.lookup('sql', '10.0.0.0')).toMatchObject([{ addresses: ['10.1.0.2'] }]);
  expect([index.lookup('sql', '10.0.0.1'), index.lookup('other', '10.0.0.0')]).toEqual(['foreign', 'foreign']);
});

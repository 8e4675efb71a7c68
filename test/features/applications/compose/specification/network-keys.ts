import {
  type Account,
  asDocker,
  beside,
  configField,
  differs,
  hostField,
  noEffect,
  refused,
  under,
} from './accounts.ts';

// The keys of networks, and those of a service that concern them.

const attached = (keys: string): string => `networks: {default: {${keys}}}`;

const NAMES: Account[] = [
  configField('hostname', 'front', { Hostname: 'front' }),
  asDocker('container_name', 'container_name: front', {
    spec: { containerName: 'front', networks: [{ aliases: ['front', 'web'] }] },
  }),
  asDocker('networks.*.aliases', attached('aliases: [front]'), { spec: { networks: [{ aliases: ['front', 'web'] }] } }),
  hostField('dns', '192.0.2.1', { Dns: ['192.0.2.1'] }),
  hostField('dns_opt', '[ndots:2]', { DnsOptions: ['ndots:2'] }),
  hostField('dns_search', 'example.test', { DnsSearch: ['example.test'] }),
  hostField('extra_hosts', '[nas=192.0.2.1]', { ExtraHosts: ['nas:192.0.2.1'] }),
  asDocker('external_links', 'external_links: ["other:db"]', { spec: { links: ['other:db'] } }),
  ...beside('services: {db: {image: a}}', asDocker('links', 'links: ["db:sql"]', { spec: { links: ['shop-db:sql'] } })),
];

const PORTS: Account[] = [
  configField('expose', '[8000]', { ExposedPorts: { '8000/tcp': {} } }),
  asDocker(under('ports[]', 'target published protocol'), 'ports: [{target: 53, published: "5353", protocol: udp}]', {
    spec: { ports: [{ container: 53, host: 5353, protocol: 'udp' }] },
  }),
  differs('ports[].host_ip', 'ports: [{target: 80, published: "81", host_ip: 192.0.2.1}]', '`ports`', {
    host: { PortBindings: { '80/tcp': [{ HostIp: '192.0.2.1', HostPort: '81' }] } },
  }),
  differs('ports[].mode', 'ports: [{target: 80, published: "81", mode: host}]', '`ports`', {
    host: { PortBindings: { '80/tcp': [{ HostPort: '81' }] } },
  }),
  noEffect(
    under('ports[]', 'name app_protocol'),
    'ports: [{target: 80, published: "81", name: a, app_protocol: http}]',
  ),
];

const INTERFACES: Account[] = [
  asDocker('network_mode', 'network_mode: none', { spec: { networks: [{ name: 'none' }] } }),
  asDocker('mac_address', 'mac_address: "02:00:00:00:00:01"', { spec: { macAddress: '02:00:00:00:00:01' } }),
  asDocker('networks.*.mac_address', attached('mac_address: "02:00:00:00:00:01"'), {
    spec: { macAddress: '02:00:00:00:00:01' },
  }),
  differs('networks.*.ipv4_address', attached('ipv4_address: 172.20.0.9'), '`ipv4_address`', {
    spec: { networks: [{ address: '172.20.0.9' }] },
  }),
  differs('networks.*.ipv6_address', attached('ipv6_address: "fd00::1"'), 'IPv4'),
  differs(under('networks.*', 'priority gw_priority'), attached('priority: 1, gw_priority: 1'), 'one interface'),
  refused('networks.*.interface_name', attached('interface_name: eth1'), 'one interface'),
  refused('networks.*.driver_opts', attached('driver_opts: {a: b}'), 'one interface'),
  refused('networks.*.link_local_ips', attached('link_local_ips: [169.254.0.1]'), 'link_local_ips: is not supported'),
];

export const SERVICE_NETWORK_KEYS: Account[] = [...NAMES, ...PORTS, ...INTERFACES];

const network = (keys: string): string => `networks: {back: {${keys}}}`;
const joins = (attachment: object) => ({ spec: { networks: [attachment] } });

export const NETWORK_KEYS: Account[] = beside(
  'services: {web: {image: a, networks: [back]}}',
  asDocker('networks.*.name', network('name: other'), joins({ name: 'other' })),
  asDocker('networks.*.external', network('external: true'), joins({ name: 'back' })),
  asDocker('networks.*.external.name', network('external: {name: other}'), joins({ name: 'other' })),
  asDocker('networks.*.internal', network('internal: true'), joins({ internal: true })),
  asDocker(
    'networks.*.driver_opts',
    network('driver_opts: {com.docker.network.bridge.enable_icc: "false"}'),
    joins({ icc: false }),
  ),
  noEffect(under('networks.*', 'driver attachable'), network('driver: bridge, attachable: true')),
  refused('networks.*.driver', network('driver: weave'), 'every network spans the cluster'),
  refused('networks.*.enable_ipv4', network('enable_ipv4: false'), 'only IPv4'),
  differs('networks.*.enable_ipv6', network('enable_ipv6: true'), 'IPv4'),
  differs('networks.*.labels', network('labels: {a: b}'), "a network's `labels`"),
  differs(
    `${under('networks.*.ipam', 'driver options')} ${under('networks.*.ipam.config[]', 'subnet ip_range gateway aux_addresses')}`,
    network(
      'ipam: {driver: default, options: {a: b}, config: [{subnet: 10.9.0.0/16, ip_range: 10.9.1.0/24, gateway: 10.9.0.1, aux_addresses: {a: 10.9.0.2}}]}',
    ),
    '`ipam`',
  ),
);

import fc from 'fast-check';
import { expect, it } from 'vitest';
import { type HostAddress, tunnelPorts } from '../../../src/features/network/core/links.ts';
import {
  type Connection,
  forwardedBy,
  reportPaths,
  tunnelBetween,
  tunnelsFrom,
} from '../../../src/features/network/core/tunnels.ts';
import { provenEndpoints, wireguardConfig } from '../../../src/features/network/core/wireguard.ts';
import type { Machine, Transport } from '../../../src/features/network/model.ts';
import { nodeId } from '../../../src/model/ids.ts';
import { sampleTopology } from '../../fixtures/network-rules.ts';

const RELAYED: Connection = { kind: 'relayed' };
const direct = (localHost: string, remoteHost: string): Connection => ({ kind: 'direct', localHost, remoteHost });
const on = (device: string, cidr: string, mtu = 1500): HostAddress => {
  const [address = '', prefix] = cidr.split('/');
  return { device, address, prefix: Number(prefix), mtu, dynamic: false };
};

/** Each machine registers its first address. */
function cluster(hosts: Record<string, HostAddress[]>) {
  const machines = new Map<string, Machine>(
    Object.entries(hosts).map(([name, [first]], index) => [
      name,
      { index, address: first?.address ?? '', mtu: first?.mtu ?? 0, publicKey: name },
    ]),
  );
  const report = (
    self: string,
    connections: Record<string, Connection>,
    { down = [] as string[], pinnedDevice = '' } = {},
  ): void => {
    const { paths: _, ...machine } = machines.get(self) as Machine;
    const paths = reportPaths({
      self: nodeId(self),
      machines,
      address: machine.address,
      addresses: hosts[self] ?? [],
      pinnedDevice,
      connections: new Map(Object.entries(connections)),
      forwarderRank: (via) => (down.includes(via) ? Number.POSITIVE_INFINITY : 0),
    });
    machines.set(self, { ...machine, ...(paths && { paths }) });
  };
  const tunnel = (from: string, to: string, transport: Transport = 'wireguard') =>
    tunnelBetween(machines, transport, nodeId(from), nodeId(to));
  const config = (self: string, dump = ''): string =>
    wireguardConfig(
      { ...sampleTopology('wireguard'), others: tunnelsFrom(machines, 'wireguard', nodeId(self)) },
      'key',
      provenEndpoints(dump, 7500),
    );
  return { machines, report, tunnel, config };
}

/** Homes `a` and `b` have the same private address. */
function twoHomes() {
  const home = '192.168.1.10';
  const all = cluster({
    a: [on('eth0', `${home}/24`, 1492)],
    b: [on('eth0', `${home}/24`)],
    v: [on('eth0', '203.0.113.1/24', 1400)],
    w: [on('eth0', '203.0.113.2/24')],
  });
  for (const [vm, address] of Object.entries({ v: '203.0.113.1', w: '203.0.113.2' }))
    all.report(vm, { a: direct(address, '198.51.100.1'), b: direct(address, '198.51.100.2') });
  const toVms = { v: direct(home, '203.0.113.1'), w: direct(home, '203.0.113.2') };
  all.report('a', { ...toVms, b: RELAYED });
  all.report('b', { ...toVms, a: RELAYED });
  return all;
}

it('a dual-stack LAN records no paths, and uses IPv4', () => {
  const { machines, report, tunnel } = cluster({
    a: [on('eth0', '192.0.2.1/24'), on('eth0', 'fd00::1/64')],
    b: [on('eth0', '192.0.2.2/24')],
  });
  report('a', { b: direct('fd00::1', 'fd00::2:0:0:2') });
  expect(machines.get('a')?.paths).toBeUndefined();
  expect(tunnel('a', 'b')).toMatchObject({ address: '192.0.2.2', mtu: 1440, nat: { here: false, there: false } });
});

it.each([
  ['100.64.0.1', '100.64.0.2', 32, 1220, '100.64.0.2:7500'],
  ['fd7a::1', 'fd7a::2', 128, 1200, '[fd7a::2]:7500'],
])(
  'follows a VPN from %s between LANs that look alike, also while it is not connected',
  (a, b, prefix, mtu, endpoint) => {
    const { report, tunnel, config } = cluster({
      a: [on('eth0', '192.168.1.1/24'), on('vpn', `${a}/${prefix}`, 1280)],
      b: [on('eth0', '192.168.1.2/24'), on('vpn', `${b}/${prefix}`, 1280)],
    });
    report('a', { b: direct(a, b) });
    report('b', { a: direct(b, a) });
    report('a', {});
    expect(tunnel('a', 'b')).toMatchObject({ mtu, nat: { here: false, there: false } });
    expect(config('a')).toContain(`Endpoint = ${endpoint}`);
    report('b', { a: direct(b, a) }, { pinnedDevice: 'eth0' });
    expect([tunnel('a', 'b')?.address, tunnel('b', 'a')?.address]).toEqual(['192.168.1.2', '192.168.1.1']);
  },
);

it('the side behind NAT keeps its mapping open, and the other keeps the port that the router chose', () => {
  const { config } = twoHomes();
  expect(config('a')).toContain('PersistentKeepalive = 15');
  expect(config('v')).not.toContain('PersistentKeepalive = 15');
  const dump = (port: number, endpoint: string): string =>
    `private\tpublic\t${port}\toff\na\t(none)\t${endpoint}\t10.201.0.0/24\t1700000000`;
  expect(config('v', dump(7500, '198.51.100.1:40000'))).not.toContain('198.51.100.1');
  for (const outdated of ['', dump(7501, '198.51.100.1:7501'), dump(7500, '198.51.100.9:40000')])
    expect(config('v', outdated)).toContain('Endpoint = 198.51.100.1:7500');
});

it('two homes use one forwarder, replace it when it is lost, and go direct when they can', () => {
  const { machines, report, tunnel, config } = twoHomes();
  const both = () => [tunnel('a', 'b'), tunnel('b', 'a')].map((one) => `${one?.via} ${one?.mtu}`);
  expect(both()).toEqual(['v 1340', 'v 1340']);
  expect(config('a')).toContain('Endpoint = 203.0.113.1:7500\nAllowedIPs = 10.201.1.0/24\nAllowedIPs = 10.201.2.0/24');
  expect(config('a')).not.toContain('PublicKey = b');
  expect(tunnel('a', 'b', 'vxlan')).not.toHaveProperty('via');
  for (const down of [['v'], ['v', 'w'], []]) {
    report('a', {}, { down });
    expect(both()).toEqual(['w 1432', 'w 1432']);
  }
  expect(forwardedBy(machines, nodeId('v'))).toEqual([]);
  report('a', { b: direct('192.168.1.10', '198.51.100.2') });
  report('b', { a: direct('192.168.1.10', '198.51.100.1') });
  expect(tunnel('a', 'b')).toEqual(expect.objectContaining({ address: '198.51.100.2', isRelayed: false }));
  expect(forwardedBy(machines, nodeId('w'))).toEqual([]);
});

it('whatever is reported, both ends and the forwarder agree, and its own tunnels are direct', () => {
  const names = ['a', 'b', 'c', 'd', 'e'];
  const name = fc.constantFrom(...names);
  const step = fc.tuple(name, name, fc.boolean(), fc.subarray(names));
  const property = fc.property(fc.array(step, { maxLength: 30, size: 'max' }), (steps) => {
    const address = (one: string): string => `192.0.2.${names.indexOf(one) + 1}`;
    const { machines, report, tunnel } = cluster(
      Object.fromEntries(names.map((one) => [one, [on('eth0', `${address(one)}/24`)]])),
    );
    for (const [from, to, isRelayed, down] of steps)
      report(from, { [to]: isRelayed ? RELAYED : direct(address(from), address(to)) }, { down });
    for (const [i, a] of names.entries())
      for (const [j, b] of names.entries()) {
        const via = tunnel(a, b)?.via;
        const forwarders = names.filter((one) =>
          forwardedBy(machines, nodeId(one)).some(([x, y]) => (x === i && y === j) || (x === j && y === i)),
        );
        expect([tunnel(b, a)?.via, forwarders]).toEqual([via, via ? [via] : []]);
        if (via) expect(tunnel(a, via)?.isRelayed).toBe(false);
      }
  });
  fc.assert(property, { seed: 56, numRuns: 50 });
});

it('the port is 7500, and follows another TCP port within 7500 to 7899', () => {
  expect([7420, 7430, 443].map((port) => tunnelPorts(port).next().value)).toEqual([7500, 7510, 7723]);
  expect(new Set(tunnelPorts(7430)).size).toBe(400);
});

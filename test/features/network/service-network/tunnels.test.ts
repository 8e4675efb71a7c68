import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { type DirectPath, DirectPaths } from '#features/network/service-network/core/direct-paths.ts';
import { type HostAddress, joinerOverlap, tunnelPorts } from '#features/network/service-network/core/links.ts';
import {
  type Connection,
  forwardedBy,
  reportBlocked,
  reportPaths,
  tunnelBetween,
  tunnelsFrom,
} from '#features/network/service-network/core/tunnels.ts';
import { peerStats, provenEndpoints, wireguardConfig } from '#features/network/service-network/core/wireguard.ts';
import type { Machine, Transport } from '#features/network/service-network/model.ts';
import { nodeId } from '#model/ids.ts';
import { sampleTopology } from '#test/fixtures/network-rules.ts';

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
    { down = [] as string[], pinnedDevice = '', verdicts = {} as Record<string, DirectPath> } = {},
  ): void => {
    const { paths: _, blocked: _blocked, ...machine } = machines.get(self) as Machine;
    const input = {
      self: nodeId(self),
      machines,
      address: machine.address,
      addresses: hosts[self] ?? [],
      pinnedDevice,
      connections: new Map(Object.entries(connections)),
      forwarderRank: (via: string) => (down.includes(via) ? Number.POSITIVE_INFINITY : 0),
    };
    const paths = reportPaths(input);
    const blocked = reportBlocked(input, paths, (node) => verdicts[node] ?? 'unknown');
    machines.set(self, { ...machine, ...(paths && { paths }), ...(blocked && { blocked }) });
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
  // Only the TCP port may be forwarded, so the traffic stays where it is while WireGuard tries the direct path.
  expect(both()).toEqual(['w 1432', 'w 1432']);
  expect(config('a')).toContain('PublicKey = b\nEndpoint = 198.51.100.2:7500\nPersistentKeepalive');
  report('a', {}, { verdicts: { b: 'works' } });
  report('b', {}, { verdicts: { a: 'works' } });
  expect(tunnel('a', 'b')).toEqual(expect.objectContaining({ address: '198.51.100.2', isRelayed: false }));
  expect(forwardedBy(machines, nodeId('w'))).toEqual([]);
});

it('a pair whose direct path is dead is forwarded until that path works again, but not through another dead one', () => {
  const { machines, report, tunnel } = cluster(
    Object.fromEntries(['a', 'b', 'c'].map((name, i) => [name, [on('eth0', `192.0.2.${i + 1}/24`)]])),
  );
  const both = () => [tunnel('a', 'b')?.via, tunnel('b', 'a')?.via];
  for (const verdict of ['dead', 'unknown'] as const) {
    report('b', {}, { verdicts: { a: verdict } });
    expect([both(), forwardedBy(machines, nodeId('c'))]).toEqual([['c', 'c'], [[1, 0]]]);
  }
  report('c', {}, { verdicts: { a: 'dead' } });
  expect([...both(), tunnel('c', 'a')?.via]).toEqual([undefined, undefined, undefined]);
  for (const name of ['b', 'c']) report(name, {}, { verdicts: { a: 'works' } });
  expect([...machines.values()].filter(({ blocked }) => blocked)).toEqual([]);
});

it('a direct path is dead when its probes are lost and nothing arrives, and works after a new handshake', () => {
  const [paths, node] = [new DirectPaths(100_000), nodeId('b')];
  const read = (isFailing: boolean, handshake: number, received: number): DirectPath => {
    const stats = peerStats(`device\nkey\t(none)\t192.0.2.2:7500\t(none)\t${handshake}\t${received}\t9\t25\n`).get(
      'key',
    );
    paths.observe(new Map(stats && [[node, { ...stats, isFailing }]]));
    return paths.verdict(node);
  };
  // A handshake from before the agent started.
  expect(read(false, 90, 1)).toBe('unknown');
  // A firewall inside the tunnel loses the probes, and a forwarder would not help.
  expect([2, 3, 4, 5].map((received) => read(true, 110, received))).not.toContain('dead');
  expect([read(true, 110, 5), read(true, 110, 5)]).toEqual(['unknown', 'dead']);
  // Packets in one direction complete no handshake.
  expect([read(false, 110, 5), read(false, 110, 9), read(false, 140, 9)]).toEqual(['unknown', 'unknown', 'works']);
});

it('a joiner inside the service range is told the address, the range and what to do', () => {
  const eth0 = [{ address: 'fd00::1' }, { address: '10.200.77.10' }];
  expect(joinerOverlap('10.200.0.0/14', { eth0 })).toEqual({
    reason: expect.stringMatching(/10\.200\.77\.10 on eth0 overlaps .* 10\.200\.0\.0\/14/),
    hint: expect.stringContaining('network configure --range'),
  });
  expect(joinerOverlap('10.204.0.0/14', { eth0 })).toBeUndefined();
  expect(joinerOverlap('10.200.0.0/14', { 'torg-0a1b2c3d': eth0 })).toBeUndefined();
  expect(joinerOverlap(undefined, { eth0 })).toBeUndefined();
});

it('whatever is reported, both ends and the forwarder agree, and its own tunnels are direct', async () => {
  const names = ['a', 'b', 'c', 'd', 'e'];
  const name = fc.constantFrom(...names);
  const step = fc.tuple(
    name,
    name,
    fc.boolean(),
    fc.subarray(names),
    fc.constantFrom<DirectPath>('dead', 'works', 'unknown'),
  );
  const property = fc.property(fc.array(step, { maxLength: 30, size: 'max' }), (steps) => {
    const address = (one: string): string => `192.0.2.${names.indexOf(one) + 1}`;
    const { machines, report, tunnel } = cluster(
      Object.fromEntries(names.map((one) => [one, [on('eth0', `${address(one)}/24`)]])),
    );
    for (const [from, to, isRelayed, down, verdict] of steps)
      report(
        from,
        { [to]: isRelayed ? RELAYED : direct(address(from), address(to)) },
        { down, verdicts: from === to ? {} : { [to]: verdict } },
      );
    for (const [i, a] of names.entries())
      for (const [j, b] of names.entries()) {
        const via = tunnel(a, b)?.via;
        const forwarders = names.filter((one) =>
          forwardedBy(machines, nodeId(one)).some(([x, y]) => (x === i && y === j) || (x === j && y === i)),
        );
        expect([tunnel(b, a)?.via, forwarders]).toEqual([via, via ? [via] : []]);
        if (via) expect([tunnel(a, via)?.isRelayed, tunnel(a, via)?.via]).toEqual([false, undefined]);
      }
  });
  await fc.assert(property, { seed: 56, numRuns: 50 });
});

it('the port is 7500, and follows another TCP port within 7500 to 7899', () => {
  expect([7420, 7430, 443].map((port) => tunnelPorts(port).next().value)).toEqual([7500, 7510, 7723]);
  expect(new Set(tunnelPorts(7430)).size).toBe(400);
});

import type { NetworkInterfaceInfo } from 'node:os';
import { describe, expect, it } from 'vitest';
import { parseSavedRules } from '#features/network/service-network/core.ts';
import { closings, type EarlierCluster, type EarlierTask } from '#features/network/sites/core/closings.ts';
import { firewallOf } from '#features/network/sites/core/firewall.ts';
import { dueReport } from '#features/network/sites/core/report.ts';
import { linksOf } from '#features/network/sites/service/own-links.ts';
import { nodeId } from '#model/ids.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { at, DB, sites } from './fixtures.ts';

it("a machine's links leave out VPNs, containers' networks and floating addresses", () => {
  const device = (mac: string, ...cidrs: string[]) =>
    cidrs.map((cidr) => ({ cidr, mac, internal: false }) as NetworkInterfaceInfo);
  const MAC = '3c:00:00:00:00:01';
  const devices = {
    docker0: device(MAC, '172.17.0.1/16'),
    enp1s0: device(MAC, '10.9.0.1/30'),
    eth0: device(MAC, 'fe80::1/64', '2001:db8::1:2/64', '2001:db8::3:4/64', '192.168.1.10/24'),
    'eth0:to': device(MAC, '192.168.1.50/32'),
    office: device('00:00:00:00:00:00', '10.8.0.2/24'),
    ztabcdef: device(MAC, '10.147.17.5/24'),
  };
  const routes = 'eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0';
  const arp = '192.168.1.1      0x1         0x2         3c:a6:2f:00:00:01     *        eth0';
  expect(linksOf(devices, routes, arp)).toEqual([
    { subnets: ['192.168.1.0/24', '2001:db8::/64'], router: '3c:a6:2f:00:00:01' },
    { subnets: ['10.9.0.0/30'] },
  ]);
});

it.each([
  ['on the LAN', '192.168.1.11', '192.168.1.10', ['b']],
  ['on loopback', '127.0.0.1', '127.0.0.1', ['b']],
  ['through a VPN that routes the same subnet', '192.168.1.11', '100.64.0.1', []],
])('a connection %s shows the neighbours %#', (_name, remoteHost, localHost, neighbours) => {
  const { state, report } = sites({ a: at('home', 10), b: at('home', 11) });
  report('b');
  const links = [{ subnets: ['192.168.1.0/24'], router: '02:00:00:00:00:01' }];
  const contacts = [{ node: nodeId('b'), remoteHost, localHost }];
  expect(dueReport({ state, self: nodeId('a'), links, firewall: undefined, contacts })?.links[0]?.neighbours).toEqual(
    neighbours,
  );
});

describe('DOCKER-USER', () => {
  const saved = (...rules: string[]) => parseSavedRules(['*filter', ':DOCKER-USER - [0:0]', ...rules].join('\n'));
  const digest = (...rules: string[]) => firewallOf(saved(...rules), [])?.digest;
  const DROP = '-A DOCKER-USER -i eth0 -j DROP';

  it('counts only with a rule of the administrator that can keep a client out', () => {
    const ours = '-A DOCKER-USER -d 10.200.0.0/14 -m comment --comment taskorg_ab -j DROP';
    expect(digest(ours, '-A DOCKER-USER -i br0 -j ACCEPT', '-A INPUT -j DROP')).toBeUndefined();
    expect(digest(DROP, ours, '-A DOCKER-USER -j RETURN')).toBe(digest(DROP) ?? 'none');
  });

  it("includes the chains that it calls, but not fail2ban's bans", () => {
    const calls = (chain: string, ip: string) => digest(`-A DOCKER-USER -j ${chain}`, `-A ${chain} -s ${ip} -j REJECT`);
    expect(calls('mine', '192.0.2.1')).not.toBe(calls('mine', '192.0.2.2'));
    expect(calls('f2b-web', '192.0.2.1')).toBe(digest('-A DOCKER-USER -j f2b-web') ?? 'none');
  });

  it('includes IPv6, and stands until Docker has started', () => {
    const before = firewallOf(saved(), saved(DROP));
    expect(before?.hasIpv6Rules).toBe(true);
    expect(firewallOf([], [], before)).toBe(before);
  });
});

describe('the plan of an upgrade', () => {
  const task = (from: string, fields = {}, node = 'a'): EarlierTask => ({
    spec: taskSpec({ ...DB, name: 'shop-db', stack: 'shop', ...fields }),
    acceptedAt: 0,
    slots: [{ node }],
    decisions: from === '' ? [] : [{ what: 'accepted', reason: `accepted from ${from}` }],
  });
  const ADDRESSES = { a: '192.168.1.10', b: '192.168.1.11', x: '192.168.1.12', vm: '203.0.113.7' };
  const plan = (names: (keyof typeof ADDRESSES)[], one: EarlierTask, more: Partial<EarlierCluster> = {}): string =>
    closings({
      nodes: names.map((name) => ({ name, role: 'voter', address: `/ip4/${ADDRESSES[name]}/tcp/7420` })),
      machines: names.map((name) => ({
        name,
        address: ADDRESSES[name],
        tunnels: name === 'x' ? names.map((to) => ({ to, endpoint: null })) : [],
      })),
      ...{ tasks: [one], gitStacks: [], filtering: [], ...more },
    }).join('\n');

  it('is empty on one LAN, and for a host port that is open only there', () => {
    expect(plan(['a', 'b'], task('a')) + plan(['a', 'b'], task(''))).toBe('');
    expect(plan(['a', 'vm'], task('a', { ports: [{ host: 80, container: 80, protocol: 'tcp' }] }))).toBe('');
  });

  it('names the ports, the machines and the line', () => {
    expect(plan(['a', 'b', 'x', 'vm'], task('a', { domains: [{ name: 'db.lan', port: 80 }] }))).toBe(
      'shop-db: 5432/tcp, db.lan will close on vm, x, unless on the LAN of a. To keep that open: x-task-org: { publishOn: [vm, x] }',
    );
    expect(plan(['a', 'vm'], task('vm'))).toContain('close on a,');
    expect(plan(['a', 'vm'], task('vm'), { gitStacks: ['shop'] })).toContain('close on vm,');
    expect(plan(['a', 'vm'], task(''))).toContain('close on a, vm,');
    expect(plan(['a', 'b'], task('a'), { filtering: ['a'] })).toContain('close on b, unless DOCKER-USER');
  });
});

import { execFileSync } from 'node:child_process';
import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import {
  chooseRange,
  contains,
  machineCapacity,
  overlaps,
  subnetAt,
  vipRange,
} from '#features/network/service-network/core/addresses.ts';
import { addressLifetime, KERNEL_DELAY_MS } from '#features/network/service-network/core/floating.ts';
import { chooseUplink, overlappingRoutes, routeCommands } from '#features/network/service-network/core/links.ts';
import { buildRules } from '#features/network/service-network/core/rules.ts';
import { updateScript } from '#features/network/service-network/core/ruleset.ts';
import { PROGRAM_ENV } from '#features/network/service-network/service/programs.ts';
import { sampleInput, sampleService, sampleTopology } from '#test/fixtures/network-rules.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

/** Applies scripts in a new network namespace. The order of chains and elements is not significant. */
function resultOf(...scripts: string[]): string[] {
  const shell = 'for script; do echo "$script" | nft -f -; done; nft list ruleset';
  const listing = execFileSync('unshare', ['-n', 'sh', '-ec', shell, 'sh', ...scripts], {
    encoding: 'utf8',
    env: PROGRAM_ENV,
  });
  return listing
    .split(/[\n,{}]/)
    .map((part) => part.trim())
    .sort();
}

function closed(i: number, fields = {}) {
  const service = sampleService(i, 1);
  return {
    ...service,
    isClosed: true as const,
    spec: { ...service.spec, runtime: 'docker' as const, stack: 'shop', ...fields },
  };
}

it('a closed stack admits only its own tasks and health checks, and an offline task has no way out', () => {
  const probed = closed(2, { healthCheck: { check: { type: 'tcp', port: 80 } } });
  const owner = { ...closed(3, { runtime: 'process' }), replicas: [] };
  const { chains, sets } = buildRules(
    sampleInput([sampleService(1, 1), owner, probed, { ...closed(20), isOffline: true }]),
  );
  const own = '{ 10.201.6.2, 10.201.0.5 }';
  expect([chains.get('closed_forward')?.rules, chains.get('closed_output')?.rules]).toEqual([
    [
      `ct state new ip daddr ${own} ip saddr != 10.200.0.0/14 goto refuse`,
      `ct state new ip daddr ${own} ip saddr { 10.201.3.2, 10.201.1.1, 10.201.1.0 } goto refuse`,
      'ct state new ip daddr { 10.201.3.2, 10.201.1.1, 10.201.1.0 } ip saddr { 10.201.0.5 } goto refuse',
    ],
    [`ct state new ip daddr ${own} ct status dnat goto refuse`, 'ct state new ip daddr { 10.201.0.5 } goto refuse'],
  ]);
  expect([...(sets.get('internal')?.elements ?? [])]).toEqual(['10.201.0.5']);
  expect(buildRules(sampleInput([sampleService(1, 1)])).chains.has('closed_forward')).toBe(false);
});

it.skipIf(lacks('lab', 'program:nft'))('an update leaves nftables as a full write would', async () => {
  const ruleset = fc
    .tuple(fc.array(fc.nat(3), { maxLength: 10 }), fc.constantFrom('routes', 'vxlan', 'wireguard'))
    .map(([counts, transport]) =>
      buildRules({
        ...sampleInput(counts.map((count, i) => (i > 0 && count === 2 ? closed(i) : sampleService(i, count)))),
        topology: {
          ...sampleTopology(transport),
          forwarded: counts.slice(3).map((count) => [count + 1, 9]),
          overlaps: counts.slice(6).map((count) => ({ dst: `10.200.${count}.0/24` })),
        },
      }),
    );
  const property = fc.property(ruleset, ruleset, (a, b) => {
    expect(resultOf(updateScript('t', undefined, a), updateScript('t', a, b))).toEqual(
      resultOf(updateScript('t', undefined, b)),
    );
  });
  await fc.assert(property, { numRuns: 12, endOnFailure: true });
});

it('a lost replica changes only its own rules', () => {
  const services = Array.from({ length: 1000 }, (_, i) => sampleService(i, 2));
  const before = buildRules(sampleInput(services));
  expect(updateScript('t', before, buildRules(sampleInput(services)))).toBe('');
  expect(updateScript('t', before, buildRules(sampleInput(services.with(1, sampleService(1, 1))))).split('\n')).toEqual(
    [
      'delete element ip t net_stack-1.a_B { 10.201.4.2 }',
      'flush chain ip t vip_10.200.0.2',
      'add rule ip t vip_10.200.0.2 dnat to 10.201.3.2',
    ],
  );
});

it("redirects the gateway's port 53 ahead of published ports", () => {
  const prerouting = buildRules(sampleInput([])).chains.get('prerouting')?.rules ?? [];
  expect(prerouting.slice(2, 5)).toEqual([
    'ip daddr 10.201.0.1 udp dport 53 dnat to 10.201.0.1:7453',
    'ip daddr 10.201.0.1 tcp dport 53 dnat to 10.201.0.1:7453',
    'jump floating',
  ]);
});

it("sends a service's stable address and ingress ports to its targets, healthy or not", () => {
  const { chains } = buildRules(sampleInput([{ ...sampleService(0, 1), ready: [] }]));
  expect(chains.get('vip_10.200.0.1')?.rules).toEqual(['dnat to 10.201.0.2']);
  expect(chains.get('port_tcp_8080')?.rules).toEqual(['meta l4proto tcp dnat to 10.201.0.2:80']);
});

it("serves ingress ports at the cluster's address, also where another program has them, and no loopback port", () => {
  const [app, holder] = [sampleService(0, 1), sampleService(1, 0)];
  const { address: _address, ...spec } = app.spec;
  const loopback = { host: 9090, container: 80, protocol: 'tcp', hostIp: '127.0.0.1', everyMachine: true } as const;
  const input = sampleInput([
    { ...app, spec: { ...spec, ports: [...spec.ports, loopback] } },
    { ...holder, spec: { ...holder.spec, managed: true, address: '192.0.2.50' } },
  ]);
  const rules = buildRules({ ...input, ingress: new Set(['8080/tcp']) });
  expect(rules.chains.get('floating')?.rules).toEqual([
    'ip daddr 192.0.2.50 tcp dport 8080 goto port_tcp_8080',
    'ip daddr 192.0.2.50 udp dport 8080 goto port_udp_8080',
  ]);
  expect([...(rules.sets.get('ports')?.elements ?? [])]).toEqual(['tcp . 8080 : goto port_tcp_8080']);
  expect(updateScript('t', undefined, rules)).not.toContain('9090');
  expect(buildRules({ ...input, floating: new Map() }).chains.get('floating')?.rules).toEqual([]);
});

it.each(['10.192.0.0/10', '192.168.4.0/22'])('subnets of %s lie beside its VIPs', (range) => {
  expect(overlaps(vipRange(range), subnetAt(range, 0))).toBe(false);
  expect(contains(range, subnetAt(range, machineCapacity(range) - 1))).toBe(true);
  expect(contains(range, subnetAt(range, machineCapacity(range)))).toBe(false);
});

it("avoids the host's routes, and deletes only its own", () => {
  const topology = sampleTopology('routes');
  const routes = [
    { dst: 'default' },
    { dst: '0.0.0.0/1' },
    { dst: '10.201.9.0/24', protocol: '174' },
    { dst: '10.205.0.0/24', protocol: '174' },
    { dst: '10.202.0.7' },
  ];
  expect(chooseRange(0, ['10.193.0.0/24'])).toBe('10.196.0.0/14');
  expect(overlappingRoutes(routes, topology.range, topology.names)).toEqual([{ dst: '10.202.0.7' }]);
  expect(routeCommands(topology, routes).filter((line) => line.includes(' del '))).toEqual([
    'route del 10.201.9.0/24 proto 174',
  ]);
});

it("prefers the peers' network to the default route", () => {
  const lan = sampleTopology('routes').uplink;
  const wan = { ...lan, device: 'wan', address: '198.51.100.1' };
  const routes = [{ dst: 'default', dev: 'wan' }];
  expect(chooseUplink([lan, wan], routes, { peers: [], devices: [] })).toBe(wan);
  expect(chooseUplink([wan, lan], routes, { peers: ['192.0.2.2'], devices: [] })).toBe(lan);
});

it('follows the device of the peer connections, and keeps its address without any', () => {
  const lan = sampleTopology('routes').uplink;
  const lan6 = { ...lan, address: 'fd00::1', prefix: 64 };
  const vpn = { ...lan, device: 'tailscale0', address: '100.64.0.1', prefix: 32 };
  const choose = (devices: string[], registered: string) =>
    chooseUplink([lan6, lan, vpn], [{ dst: 'default', dev: 'eth0' }], { peers: ['192.0.2.2'], devices, registered });
  expect(choose(['tailscale0'], lan.address)).toBe(vpn);
  expect(choose([], vpn.address)).toBe(vpn);
  expect(choose(['eth0', 'tailscale0'], vpn.address)).toBe(vpn);
  expect(choose(['eth0'], lan6.address)).toBe(lan);
});

it('finds an overlap in any table, and leaves the foreign route in force', () => {
  const base = sampleTopology('wireguard');
  const own = { dst: '10.201.0.1', dev: base.names.bridge, table: 'local', type: 'local' };
  const foreign = [{ dst: '10.192.0.0/10', table: '52' }, { dst: '10.201.1.0/24' }];
  const found = overlappingRoutes([own, { dst: '10.0.0.0/8', type: 'throw' }, ...foreign], base.range, base.names);
  expect(found).toEqual(foreign);
  const commands = routeCommands({ ...base, overlaps: found }, [{ dst: base.range, protocol: '174' }]);
  expect(commands.filter((line) => line.includes('proto 174'))).toEqual(['route del 10.200.0.0/14 proto 174']);
});

it('a floating address expires before its lease', () => {
  for (let left = -1000; left < 70_000; left += 50) {
    const seconds = addressLifetime(left, 0);
    expect(seconds === 0 || seconds * 1000 + KERNEL_DELAY_MS < left).toBe(true);
  }
  expect(addressLifetime(3600, 0)).toBe(2);
});

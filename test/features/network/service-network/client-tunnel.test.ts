import { execFileSync } from 'node:child_process';
import { describe, expect, it } from 'vitest';
import { ClientPaths } from '#features/network/service-network/core/client-paths.ts';
import { createCommand, routingCommands } from '#features/network/service-network/core/client-tunnel.ts';
import { namesFor } from '#features/network/service-network/core/links.ts';
import { PROGRAM_ENV } from '#features/network/service-network/service/programs.ts';
import { nodeId } from '#model/ids.ts';
import { isLocalClient } from '#model/ip-address.ts';
import { sampleTopology } from '#test/fixtures/network-rules.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

it.each([
  ['192.168.1.7', true],
  ['::ffff:10.0.0.7', true],
  ['127.0.0.1', true],
  ['::1', true],
  ['fd00::7', true],
  ['fe80::7%eth0', true],
  ['198.51.100.7', false],
  ['::ffff:198.51.100.7', false],
  ['100.64.0.7', false],
  ['2001:db8::7', false],
  [undefined, false],
])('a relay takes %s for a local client: %s', (address, isLocal) => {
  expect(isLocalClient(address)).toBe(isLocal);
});

describe('the paths of the client tunnel', () => {
  const [a, b] = [nodeId('a'), nodeId('b')];

  it('are used until two probes in a row are lost, and again after an answer', () => {
    const paths = new ClientPaths();
    const after = (result: 'answered' | 'lost' | 'unknown') => {
      paths.startRound([a, b], 0);
      paths.record(a, result, 0);
      return paths.broken();
    };
    const results = ['lost', 'answered', 'lost', 'unknown', 'lost', 'unknown', 'answered'] as const;
    expect(results.map(after)).toEqual([[], [], [], [], [a], [a], []]);
  });

  it("are all probed within a firewall's 30 s, among 300 machines", () => {
    const paths = new ClientPaths();
    const nodes = Array.from({ length: 300 }, (_, i) => nodeId(`n${i}`));
    const last = new Map(nodes.map((node) => [node, 0]));
    let longest = 0;
    for (let now = 0; now < 120_000; now += 1000)
      for (const node of paths.startRound(nodes, now)) {
        longest = Math.max(longest, now - (last.get(node) ?? 0));
        last.set(node, now);
        paths.record(node, 'answered', now);
      }
    expect(Math.min(...last.values())).toBeGreaterThan(90_000);
    expect(longest).toBeLessThan(30_000);
  });
});

describe.skipIf(lacks('lab'))('its routing rules', () => {
  const topology = sampleTopology('wireguard');

  /** Runs the lines in a new network namespace. */
  function stateAfter(lines: readonly string[]) {
    const shell = 'ip -batch -; ip -json -4 route show table all; ip -json -4 rule';
    const input = `${[createCommand(topology), ...lines].join('\n')}\n`;
    const printed = execFileSync('unshare', ['-n', 'sh', '-ec', shell], { input, encoding: 'utf8', env: PROGRAM_ENV });
    const [routes, rules] = printed
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line));
    return { routes, rules };
  }
  const first = ['link set lo up', ...routingCommands(topology, [], [])];

  it('are added once, and follow a change of machines or of the subnet', () => {
    const { routes, rules } = stateAfter(first);
    expect(routingCommands(topology, routes, rules).filter((line) => /^rule|del/.test(line))).toEqual([]);
    const others = topology.others.map((one) => ({ ...one, index: 5 }));
    for (const changed of [
      { ...topology, others },
      { ...topology, subnet: '10.201.9.0/24' },
    ])
      expect(stateAfter([...first, ...routingCommands(changed, routes, rules)])).toEqual(
        stateAfter(['link set lo up', ...routingCommands(changed, [], [])]),
      );
  });

  it("go ahead of a VPN's, but not of another cluster's", () => {
    const vpn = [...first, 'rule add priority 999 table main suppress_prefixlength 0'];
    const before = stateAfter(vpn);
    const { routes, rules } = stateAfter([...vpn, ...routingCommands(topology, before.routes, before.rules)]);
    expect(rules.map(({ priority }: { priority: number }) => priority)).toEqual([0, 998, 998, 999, 32766, 32767]);
    const second = routingCommands({ ...topology, names: namesFor('second') }, routes, rules);
    expect(second.filter((line) => /^rule|del/.test(line)).map((line) => line.slice(0, 21))).toEqual([
      'rule add priority 998',
      'rule add priority 998',
    ]);
  });
});

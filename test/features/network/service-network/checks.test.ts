import { endianness } from 'node:os';
import { describe, expect, it, vi } from 'vitest';
import {
  engineForwards,
  enginePublishes,
  parseSavedRules,
  ruleChanges,
  wantedRules,
} from '#features/network/service-network/core/iptables.ts';
import { type CheckedNetwork, networkChecks } from '#features/network/service-network/service/checks.ts';
import { engineUsesIptables } from '#adapters/docker/engine-settings.ts';
import type { IptablesState } from '#features/network/service-network/service/iptables.ts';
import { faultFor } from '#model/fault-impact.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { sampleTopology } from '#test/fixtures/network-rules.ts';

const topology = sampleTopology('vxlan');
const TAG = topology.names.table;

describe('iptables rules', () => {
  const NAT = '*nat\n:DOCKER - [0:0]\n-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER';
  const FILTER = '*filter\n:FORWARD DROP [0:0]\n:DOCKER - [0:0]';
  const DOCKER_20 = `${NAT}\n${FILTER}\n-A FORWARD -j DOCKER-USER\n-A FORWARD -i torg-test ! -o torg-test -j ACCEPT`;
  const OWN_CHAIN = '-A DOCKER-FORWARD -i torg-test -j ACCEPT';
  const DOCKER_28 = `${NAT}\n${FILTER}\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-FORWARD\n${OWN_CHAIN}`;
  const changesFor = (text: string) => {
    const saved = parseSavedRules(text);
    return ruleChanges(saved, TAG, wantedRules(saved, topology, []));
  };

  it.each([
    ['Docker 20', DOCKER_20, true, true],
    ['Docker 28', DOCKER_28, true, true],
    ['iptables -F', `${NAT}\n${FILTER}`, true, false],
    ['iptables -F FORWARD under Docker 28', `${NAT}\n${FILTER}\n${OWN_CHAIN}`, true, false],
    ['iptables -t nat -F', DOCKER_20.replace(NAT, '*nat\n:DOCKER - [0:0]'), false, true],
    ['iptables -F; iptables -X', `${NAT}\n*filter`, false, false],
    ['nft flush ruleset', '', false, false],
  ])("tell what is left of Docker's: %s", (_, text, publishes, forwards) => {
    const saved = parseSavedRules(text);
    expect([enginePublishes(saved), engineForwards(saved, 'torg-test')]).toEqual([publishes, forwards]);
  });

  it("go ahead of Docker 28's drop of routed packets, and need the raw table only if it is in use", () => {
    const raw = (text: string) => changesFor(text).filter(({ args }) => args[1] === 'raw');
    const all = ['-s 10.200.0.0/14 -d 10.200.0.0/14', '-d 10.200.0.0/14 -i torgc-test'].map((match) =>
      `-t raw -I PREROUTING ${match} -m comment --comment ${TAG} -j ACCEPT`.split(' '),
    );
    const drop = '*raw\n-A PREROUTING -d 10.201.0.2/32 ! -i torg-test -j DROP';
    expect(raw(`${drop}\n${DOCKER_28}`)).toEqual(all.map((args) => ({ args, isOptional: false })));
    expect(raw(DOCKER_20)).toEqual(all.map((args) => ({ args, isOptional: true })));
  });

  it("stay behind the administrator's, and move when Docker's chains return", () => {
    const ours = wantedRules([], topology, ['eth0']);
    expect(ruleChanges(ours, TAG, ours)).toEqual([]);
    const user = '-A DOCKER-USER -s 192.0.2.9/32 -j DROP\n-A DOCKER-USER -j RETURN';
    const saved = [...ours, ...parseSavedRules(`${DOCKER_20}\n${user}`)];
    const changes = ruleChanges(saved, TAG, wantedRules(saved, topology, []));
    expect(changes.map(({ args }) => args.slice(2, args[2] === '-I' ? 5 : 4).join(' '))).toEqual([
      ...Array(6).fill('-I DOCKER-USER 2'),
      ...Array(8).fill('-D FORWARD'),
    ]);
  });

  it.each([
    ['/usr/bin/dockerd\0-H\0fd://', undefined, true],
    ['dockerd\0--iptables=false', undefined, false],
    ['dockerd', '{ "ip6tables": false }', true],
    ['dockerd', '{ "iptables": false }', false],
    ['dockerd', '{"firewall-backend":"nftables"}', false],
    ['dockerd\0--config-file\0/other.json', '{ "iptables": false }', true],
    [undefined, undefined, false],
  ])('are expected of an engine run as %j with %s: %s', (cmdline, settings, expected) => {
    const files = { '/var/run/docker.pid': '7', '/proc/7/cmdline': cmdline, '/etc/docker/daemon.json': settings };
    expect(engineUsesIptables((path) => files[path as keyof typeof files])).toBe(expected);
  });
});

describe('network checks', () => {
  const hex = (address: string): string => {
    const bytes = Buffer.from(address.split('.').map(Number));
    return (endianness() === 'LE' ? bytes.reverse() : bytes).toString('hex').toUpperCase();
  };
  const route = (to: string, mask: string): string => `torg-test\t${hex(to)}\t0\t0001\t0\t0\t0\t${hex(mask)}\t0\t0\t0`;
  const RANGE = route('10.200.0.0', '255.252.0.0');
  const OWN = route('10.201.0.0', '255.255.255.0');
  const OTHER = route('10.201.1.0', '255.255.255.0');
  const routes = (...lines: string[]) => ({ '/proc/net/route': ['Iface', ...lines].join('\n') });
  const HEALTHY = {
    ...routes(RANGE, OWN, OTHER),
    '/sys/class/net/torg-test/flags': '0x1003',
    '/sys/class/net/torgv-test/flags': '0x1003',
    '/proc/sys/net/bridge/bridge-nf-call-iptables': '0',
    '/proc/sys/net/netfilter/nf_conntrack_max': '1000',
    '/proc/sys/net/netfilter/nf_conntrack_count': '900',
  };
  const INTACT: IptablesState = { changes: [], dropsByDefault: true, engineLost: { ports: false, forwarding: false } };
  const NETWORK = 'service-network';

  /** One line for each failed check. */
  async function faults(changed: Record<string, string | undefined>, network: Partial<CheckedNetwork> = {}) {
    const files: Record<string, string | undefined> = { ...HEALTHY, ...changed };
    const checks = networkChecks(
      {
        topology: () => topology,
        hasTable: async () => true,
        readIptables: async () => INTACT,
        repairLink: async () => {},
        repairTable: async () => {},
        ...network,
      },
      (path) => files[path],
    );
    const lines: string[] = [];
    for (const check of checks) {
      const result = await check.run(new AbortController().signal);
      if (typeof result === 'object') lines.push(`${check.kind} [${result.affects}] ${result.cause}; ${result.remedy}`);
    }
    return lines;
  }
  const only = (text: string) => [expect.stringContaining(text)];
  const withIptables = (state: Partial<IptablesState>) =>
    faults({}, { readIptables: async () => ({ ...INTACT, ...state }) });

  it("notice the loss of Docker's rules when the firewall check is disabled", async () => {
    let state = INTACT;
    const readIptables = vi.fn(async () => state);
    const network = { topology: () => topology, readIptables } as unknown as CheckedNetwork;
    const check = networkChecks(network).find(({ kind }) => kind === 'docker-firewall');
    const run = async () => await check?.run(new AbortController().signal);
    expect(await run()).toBe('healthy');
    state = { ...INTACT, engineLost: { ports: true, forwarding: true } };
    for (let i = 0; i < 10; i++) await run();
    expect(await run()).toMatchObject({ affects: ['published-ports'] });
    expect(readIptables).toHaveBeenCalledTimes(2);
  });

  it('pass on a healthy machine, and on one outside the service network', async () => {
    expect(await faults({})).toEqual([]);
    expect(await faults({}, { readIptables: async () => undefined })).toEqual([]);
    expect(await faults(routes(), { topology: () => undefined, hasTable: async () => false })).toEqual([]);
  });

  it.each([
    [{ '/proc/sys/net/ipv4/conf/eth0/forwarding': '0' }, `ip-forwarding [${NETWORK},published-ports]`],
    [{ '/proc/sys/net/ipv4/conf/eth0/forwarding': '0', '/proc/sys/net/ipv4/ip_forward': '0' }, 'net.ipv4.ip_forward=1'],
    [{ '/proc/sys/net/ipv4/conf/torgv-test/forwarding': '0' }, `[${NETWORK}] forwarding is off on torgv-test`],
    [{ '/sys/class/net/torg-test/flags': undefined }, 'torg-test is missing; restart Docker'],
    [{ '/sys/class/net/torgv-test/flags': '0x1002' }, 'torgv-test is down'],
    [{ '/sys/class/net/torg-test/bridge/nf_call_iptables': '0' }, 'bypasses the firewall'],
    [{ '/proc/sys/net/bridge/bridge-nf-call-iptables': undefined }, 'br_netfilter is not loaded'],
    [routes(RANGE, OTHER), `[${NETWORK}] the route to 10.201.0.0/24`],
    [routes(OWN, OTHER), `[${NETWORK}] the route to 10.200.0.0/14`],
    [routes(RANGE, OWN), '[] the route to 10.201.1.0/24'],
    [{ '/proc/sys/net/netfilter/nf_conntrack_count': '990' }, 'conntrack []'],
  ])('name a wrong kernel setting: %j', async (changed, text) => {
    expect(await faults(changed)).toEqual(only(text));
  });

  it('take a machine out of use only for lost rules that its traffic needs', async () => {
    const changes = [{ args: [], isOptional: false }];
    expect(await faults({}, { hasTable: async () => false })).toEqual(only(`firewall [${NETWORK}]`));
    expect(await withIptables({ changes })).toEqual(only(`firewall [${NETWORK}]`));
    expect(await withIptables({ changes, dropsByDefault: false })).toEqual(only('firewall []'));
    expect(await withIptables({ changes: [{ args: [], isOptional: true }] })).toEqual([]);
    const lost = (ports: boolean) => withIptables({ engineLost: { ports, forwarding: true } });
    expect(await lost(true)).toEqual(only('docker-firewall [published-ports]'));
    expect(await lost(false)).toEqual(only('docker-firewall []'));
  });
});

it("lost host ports affect a floating address only if it also publishes on one of the machine's own", () => {
  const fault = { kind: 'docker-firewall', affects: ['published-ports'], cause: '', remedy: '' } as const;
  const port = { host: 80, container: 80, protocol: 'tcp' } as const;
  const isAffected = (fields: object) => faultFor([fault], taskSpec({ runtime: 'docker', ...fields })) !== undefined;
  expect(isAffected({ ports: [port] })).toBe(true);
  expect(isAffected({ ports: [port], address: '192.0.2.50' })).toBe(false);
  expect(isAffected({ ports: [port, { ...port, hostIp: '127.0.0.1' }], address: '192.0.2.50' })).toBe(true);
});

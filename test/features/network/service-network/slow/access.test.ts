import { execFileSync } from 'node:child_process';
import { describe, expect, it } from 'vitest';
import { bindingsScript, filterCommands } from '#features/network/service-network/core/bridge-ports.ts';
import type { Service } from '#features/network/service-network/core/directory.ts';
import { buildRules } from '#features/network/service-network/core/rules.ts';
import { updateScript } from '#features/network/service-network/core/ruleset.ts';
import { PROGRAM_ENV } from '#features/network/service-network/service/programs.ts';
import type { NetworkAttachment } from '#model/task-spec.ts';
import { sampleInput, sampleService, sampleTopology } from '#test/fixtures/network-rules.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// One machine in a new network namespace, with the real rules. Namespace `cN` is a container at 10.201.0.N, and `lan` is 192.0.2.9.

const topology = sampleTopology('routes');
const { bridge } = topology.names;
const NETWORKS: Record<number, Omit<NetworkAttachment, 'aliases'>> = {
  2: { name: 'shop' },
  3: { name: 'shop' },
  4: { name: 'blog' },
  5: { name: 'apart', icc: false },
  6: { name: 'apart', icc: false },
  7: { name: 'shop', masquerade: false },
};
const HOSTS = Object.keys(NETWORKS);
const macOf = (n: string): string => `02:00:00:00:00:0${n}`;

/** Container 2 publishes port 8080. */
const services = Object.entries(NETWORKS).map(([n, network]): Service => {
  const sample = sampleService(Number(n), 1);
  const replicas = sample.replicas.map((one) => ({ ...one, address: `10.201.0.${n}` }));
  const networks = [{ ...network, aliases: [] }];
  const ports = n === '2' ? [{ host: 8080, container: 80, protocol: 'tcp', mode: 'ingress' } as const] : [];
  return {
    ...sample,
    spec: { ...sample.spec, networks, ports },
    networks,
    replicas,
    ready: replicas,
    targets: replicas,
  };
});

const SET_UP = `
mount -t tmpfs none /run
ip link set lo up; sysctl -qw net.ipv4.ip_forward=1
ip link add ${bridge} up type bridge nf_call_iptables 1; ip address add 10.201.0.1/24 dev ${bridge}
ip route add ${topology.range} dev ${bridge}
host() {
  ip netns add $1; ip link add $1 up type veth peer name eth0 address $4 netns $1
  ip -n $1 link set eth0 up; ip -n $1 address add $2/24 dev eth0; ip -n $1 route add default via $3
  ip netns exec $1 busybox httpd -h /
}
host lan 192.0.2.9 192.0.2.1 ${macOf('9')}; ip address add 192.0.2.1/24 dev lan
${HOSTS.map((n) => `host c${n} 10.201.0.${n} 10.201.0.1 ${macOf(n)}; ip link set c${n} master ${bridge}`).join('\n')}
apply() { echo "$RULES" | nft -f -; }
apply; echo "$FILTERS" | tc -batch -; echo "$FILTERS" | tc -batch -
# Prints open, refused or silent.
try() { "$@" -sm 1 -o /dev/null && echo open || { [ $? = 7 ] && echo refused || echo silent; }; }
from() { local name=$1; shift; try ip netns exec $name curl "$@"; }
user() { try setpriv --reuid 1000 --regid 1000 --clear-groups curl "$@"; }
`;

/** The servers end with their process namespace. */
function outcomesOf(steps: string): string[] {
  const bindings = HOSTS.map((n) => ({ port: `c${n}`, address: `10.201.0.${n}`, mac: macOf(n) }));
  const rules = buildRules({ ...sampleInput(services, 'routes'), floating: new Map() });
  const env = {
    ...PROGRAM_ENV,
    RULES: `${updateScript('t', undefined, rules)}\n${bindingsScript(topology, bindings)}`,
    FILTERS: bindings.flatMap(({ port }) => filterCommands(port)).join('\n'),
  };
  return execFileSync('unshare', ['-nmpf', '--mount-proc', 'sh', '-ec', SET_UP + steps], { encoding: 'utf8', env })
    .trim()
    .split('\n');
}

describe.skipIf(lacks('lab', 'program:nft'))('the service network', () => {
  it('admits root, and other users of a machine only to published ports', () => {
    const vip = services[0]?.vip;
    expect(outcomesOf(`try curl ${vip}; try curl 10.201.0.2; user 192.0.2.1:8080; user 10.201.0.1:8080`)).toEqual(
      Array(4).fill('open'),
    );
    expect(outcomesOf(`user ${vip}; user 10.201.0.2; user 10.201.1.2`)).toEqual(Array(3).fill('refused'));
  });

  it('honours icc and masquerade', () => {
    const steps = `from c5 10.201.0.6; from c5 192.0.2.9; from c5 192.0.2.1:8080; from c7 192.0.2.9; from c7 10.201.0.2`;
    expect(outcomesOf(steps)).toEqual(['silent', 'open', 'open', 'refused', 'open']);
  });

  it("lets no container use another's address", () => {
    const steps = `
      from c3 10.201.0.2; from c4 10.201.0.2
      ip -n c3 link set eth0 down
      ip -n c4 address add 10.201.0.3/24 dev eth0; ip -n c2 neigh flush all; from c4 --interface 10.201.0.3 10.201.0.2`;
    expect(outcomesOf(steps).map((one) => one === 'open')).toEqual([true, false, false]);
  });

  it('keeps a loopback port of Docker from another network', () => {
    const steps = `
      nft 'add table ip docker; add chain ip docker p { type nat hook prerouting priority -100; }
        add rule ip docker p ip daddr 127.0.0.1 tcp dport 5432 dnat to 10.201.0.2:80'
      ip netns exec c4 sysctl -qw net.ipv4.conf.eth0.route_localnet=1
      from c4 127.0.0.1:5432; nft flush chain ip t access_forward; from c4 127.0.0.1:5432`;
    expect(outcomesOf(steps)).toEqual(['silent', 'open']);
  });

  it('delivers nothing while the ruleset is flushed, and still refuses a closed address at once', () => {
    const steps = `
      nft flush ruleset; from c4 10.201.0.2; from lan 10.201.0.2; user 10.201.0.2
      apply; from c3 10.201.0.2; from c3 10.200.0.200
      nft insert rule ip t forward ip daddr 10.201.0.2 goto refuse; from c3 10.201.0.2`;
    expect(outcomesOf(steps)).toEqual(['silent', 'silent', 'silent', 'open', 'refused', 'refused']);
  });
});

import type { TaskId } from '#model/ids.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { isInternal, isOnLan } from '#model/task-network.ts';
import { GATEWAY_DNS_PORT, PROBE_PORT } from '../model.ts';
import { accessChains } from './access.ts';
import { addressAt, contains, isIpv6, publicRelayAddress, SUBNET_MASK, subnetAt, vipRange } from './addresses.ts';
import { addClientTunnel, type ClientsInput, clientSourceRules } from './client-addresses.ts';
import { addressesOf, type Service } from './directory.ts';
import { dockerNetworkId } from './docker-networks.ts';
import { fixedAddressIndex } from './fixed-addresses.ts';
import type { Topology } from './links.ts';
import { otherSiteChains } from './other-sites.ts';
import { addPublishedPorts, type PortsInput } from './published-ports.ts';
import { balance, type Chain, type Ruleset } from './ruleset.ts';
import { countingChains, PROBE_COUNTERS } from './forwarding.ts';
import { unpublishedChains } from './unpublished-ports.ts';
import { closingChains } from './closed-stacks.ts';

// The nftables table of one cluster on one machine. README.md follows a packet through it.

export interface RulesInput extends PortsInput, ClientsInput {
  /** Local addresses of tasks that are not in the facts: starting containers, and relays. */
  readonly starting: readonly { readonly taskId: TaskId; readonly address: string }[];
  /** On any machine. `network`: a `dockerNetworkId`. */
  readonly dockerContainers?: readonly { readonly network: string; readonly address: string }[];
  /** Local containers of removed tasks that had no way out, until they have stopped. */
  readonly stillInternal?: readonly string[];
  /** Those of them that belonged to a test stack. */
  readonly stillIsolated?: readonly string[];
}

export function buildRules(input: RulesInput): Ruleset {
  const members = new Set(input.topology.others.flatMap(({ address }) => (isIpv6(address) ? [] : address)));
  const ruleset: Ruleset = {
    chains: new Map(
      Object.entries({
        ...natChains(input),
        ...filterChains(input.topology),
        ...countingChains(input.topology.subnet),
      }),
    ),
    sets: new Map([['machines', { type: 'ipv4_addr', elements: members }]]),
    counters: PROBE_COUNTERS,
  };
  addForwarding(ruleset, input.topology);
  addSubnets(ruleset, input.topology);
  addServices(ruleset, input);
  addPublishedPorts(ruleset, input);
  addClientTunnel(ruleset, input);
  const addresses = addressesByService(input);
  addIsolation(ruleset, input, addresses);
  for (const [name, chain] of closingChains(input.topology, addresses)) ruleset.chains.set(name, chain);
  for (const [name, chain] of unpublishedChains(input.topology, addresses)) ruleset.chains.set(name, chain);
  const local = addresses.flatMap(([service, all]) =>
    all.filter((address) => contains(input.topology.subnet, address)).map((address) => ({ ...service, address })),
  );
  addFixedAddresses(ruleset, input, local);
  addWaysOut(ruleset, input, local);
  addTestStacks(ruleset, input, local);
  for (const [name, chain] of otherSiteChains(input.topology, local)) ruleset.chains.set(name, chain);
  for (const [name, chain] of Object.entries(accessChains(input.topology, local, foreignTraffic(input.topology))))
    ruleset.chains.set(name, chain);
  return ruleset;
}

type ServiceAddresses = readonly (readonly [Service, readonly string[]])[];
type LocalContainer = Service & { readonly address: string };

function addressesByService({ services, starting }: RulesInput): ServiceAddresses {
  const startingByTask = Map.groupBy(starting, ({ taskId }) => taskId);
  return services.map((service) => [
    service,
    [...addressesOf(service.replicas), ...(startingByTask.get(service.id) ?? []).map(({ address }) => address)],
  ]);
}

const subnetKey = (range: string, index: number): string => addressAt(subnetAt(range, index), 0);

/** Matches the traffic that this machine passes on between two others. Their own rules have checked it, and check it again. */
const forwardedTraffic = ({ names, forwarded }: Topology): string[] =>
  forwarded.length === 0
    ? []
    : [`iifname "${names.wireguard}" ip saddr & ${SUBNET_MASK} . ip daddr & ${SUBNET_MASK} @forwarded_pairs`];

/** It is not tracked, so a machine can take over in the middle of a connection. */
function addForwarding({ chains, sets }: Ruleset, topology: Topology): void {
  if (topology.forwarded.length === 0) return;
  const pairs = topology.forwarded.map((pair) => pair.map((index) => subnetKey(topology.range, index)));
  const elements = new Set(pairs.flatMap(([a, b]) => [`${a} . ${b}`, `${b} . ${a}`]));
  sets.set('forwarded_pairs', { type: 'ipv4_addr . ipv4_addr', elements });
  chains.set('untracked', {
    hook: 'type filter hook prerouting priority -300',
    rules: forwardedTraffic(topology).map((match) => `${match} notrack`),
  });
}

/** Matches what another program routes inside the range, apart from the machines' subnets. */
const foreignTraffic = ({ overlaps }: Topology): string[] =>
  overlaps.map(({ dst }) => `ip daddr ${dst} ip daddr & ${SUBNET_MASK} != @subnets`);

function addSubnets({ sets }: Ruleset, topology: Topology): void {
  if (topology.overlaps.length === 0) return;
  const elements = new Set([topology, ...topology.others].map(({ index }) => subnetKey(topology.range, index)));
  sets.set('subnets', { type: 'ipv4_addr', elements });
}

/** The priorities put them before Docker's. */
function natChains({ topology }: RulesInput): Record<string, Chain> {
  const { range, subnet, gateway, names } = topology;
  const dns = ['udp', 'tcp'].map((p) => `ip daddr ${gateway} ${p} dport 53 dnat to ${gateway}:${GATEWAY_DNS_PORT}`);
  const published = [
    // First, so that a published port 53 does not get the containers' queries.
    ...dns,
    'jump floating',
    'ip daddr != 127.0.0.0/8 fib daddr type local meta l4proto . th dport vmap @ports',
  ];
  return {
    prerouting: {
      hook: 'type nat hook prerouting priority -110',
      rules: [
        `iifname "${names.bridge}" ip daddr vmap @vips`,
        `iifname "${names.bridge}" ip saddr . ip daddr vmap @fixed_targets`,
        ...published,
      ],
    },
    output: { hook: 'type nat hook output priority -110', rules: ['ip daddr vmap @vips', ...published] },
    postrouting: {
      hook: 'type nat hook postrouting priority 90',
      rules: [
        'jump lan_sources',
        `ip saddr ${subnet} ip daddr != ${range} ip daddr != 224.0.0.0/3 masquerade`,
        ...foreignTraffic(topology).flatMap((match) => [`ip saddr ${subnet} ${match} masquerade`, `${match} accept`]),
        `ip saddr . ip daddr @hairpins snat to ${gateway}`,
        ...clientSourceRules(topology),
      ],
    },
  };
}

function filterChains(topology: Topology): Record<string, Chain> {
  const { range, gateway, transport, port, names } = topology;
  const acceptForeign = foreignTraffic(topology).map((match) => `${match} accept`);
  const bridge = `"${names.bridge}"`;
  const fromMachines = transport === 'routes' ? 'fib saddr . iif oif exists' : `iifname "${names[transport]}"`;
  const ifVxlan = (rule: string): string[] => (transport === 'vxlan' ? [rule] : []);
  return {
    refuse: { rules: ['meta l4proto tcp reject with tcp reset', 'reject'] },
    forward: {
      hook: 'type filter hook forward priority -10',
      rules: [
        // Once masqueraded, a container would pass for its machine.
        ...ifVxlan(`udp dport ${port} ip daddr @machines drop`),
        ...[`ip daddr != ${range}`, ...foreignTraffic(topology)].map((out) => `ip saddr @internal ${out} goto refuse`),
        `ip daddr != ${range} ip saddr . ip daddr @fixed goto refuse`,
        `ip daddr != ${range} accept`,
        ...acceptForeign,
        ...forwardedTraffic(topology).map((match) => `${match} oifname "${names.wireguard}" accept`),
        'tcp flags & syn == syn tcp option maxseg size set rt mtu',
        'ct state vmap { established : accept, related : accept, invalid : drop }',
        `ip daddr ${vipRange(range)} goto refuse`,
        `ct status dnat ct original ip daddr != ${range} ip saddr != @internal accept`,
        `iifname ${bridge} ip saddr vmap @sources`,
        `iifname ${bridge} drop`,
        `ip saddr ${range} ${fromMachines} oifname ${bridge} accept`,
        `iifname "${names.clients}" oifname ${bridge} accept`,
        'drop',
      ],
    },
    input: {
      hook: 'type filter hook input priority -10',
      rules: [
        ...ifVxlan(`udp dport ${port} ip saddr != @machines drop`),
        `ip saddr @internal ip daddr != { ${gateway}, ${publicRelayAddress(range)} } goto refuse`,
        // Answers the other machines' probes before the host's firewall can drop them.
        `ip saddr ${range} ip daddr ${gateway} iifname != ${bridge} meta l4proto { tcp, udp } th dport ${PROBE_PORT} goto refuse`,
      ],
    },
    outgoing: {
      hook: 'type filter hook output priority -10',
      rules: [
        `oifname { ${bridge}, "${names.wireguard}" } icmp type redirect drop`,
        ...acceptForeign,
        `ip daddr ${vipRange(range)} goto refuse`,
      ],
    },
  };
}

function addServices({ chains, sets }: Ruleset, { services }: RulesInput): void {
  const elements = new Set<string>();
  for (const { vip, targets } of services) {
    if (vip === undefined || targets.length === 0) continue;
    chains.set(`vip_${vip}`, { rules: balance(addressesOf(targets)) });
    elements.add(`${vip} : goto vip_${vip}`);
  }
  sets.set('vips', { type: 'ipv4_addr : verdict', elements });
}

/** Enforced on the sender's machine, which knows a container before it starts. */
function addIsolation({ chains, sets }: Ruleset, input: RulesInput, addresses: ServiceAddresses): void {
  const { topology, dockerContainers = [] } = input;
  const inDocker = Map.groupBy(dockerContainers, ({ network }) => network);
  const members = new Map<string, Set<string>>();
  const sources = new Set<string>();
  const hairpins = new Set<string>();
  for (const [service, all] of addresses) {
    const networks = service.networks.filter(({ icc = true }) => icc);
    for (const address of all) {
      const isLocal = contains(topology.subnet, address);
      for (const { name } of networks) {
        const elements = members.get(name) ?? new Set();
        members.set(name, elements.add(address));
        if (isLocal) sets.set(`net_${name}`, { type: 'ipv4_addr', elements });
      }
      if (!isLocal) continue;
      const rules = networks.map(({ name }) => `ip daddr @net_${name} accept`);
      if (networks.length === 0) rules.push(`ip daddr ${address} accept`);
      const relayed = networks.flatMap((one) => (one.dockerOn && inDocker.get(dockerNetworkId(one))) || []);
      if (relayed.length > 0) rules.push(`ip daddr { ${relayed.map((one) => one.address).join(', ')} } accept`);
      chains.set(`from_${address}`, { rules });
      sources.add(`${address} : jump from_${address}`);
      hairpins.add(`${address} . ${address}`);
    }
  }
  sets.set('sources', { type: 'ipv4_addr : verdict', elements: sources });
  sets.set('hairpins', { type: 'ipv4_addr . ipv4_addr', elements: hairpins });
}

/** Matched together with the sender, so that unrelated networks can use one subnet. An address without targets is refused. */
function addFixedAddresses(
  { chains, sets }: Ruleset,
  { services }: RulesInput,
  local: readonly LocalContainer[],
): void {
  const seenBy = fixedAddressIndex(services);
  const vips = new Map(
    local.flatMap(({ address: from, spec }) =>
      seenBy(spec).map(({ address, owner }) => [`${from} . ${address}`, owner.vip]),
    ),
  );
  const targets = [...vips].flatMap(([pair, vip]) => (chains.has(`vip_${vip}`) ? `${pair} : goto vip_${vip}` : []));
  sets.set('fixed', { type: 'ipv4_addr . ipv4_addr', elements: new Set(vips.keys()) });
  sets.set('fixed_targets', { type: 'ipv4_addr . ipv4_addr : verdict', elements: new Set(targets) });
}

/** Which containers have no way out, and which leave with their floating address instead of the machine's. */
function addWaysOut({ chains, sets }: Ruleset, input: RulesInput, local: readonly LocalContainer[]): void {
  const internal = local.flatMap(({ spec, address, isOffline }) => (isOffline || isInternal(spec) ? address : []));
  sets.set('internal', { type: 'ipv4_addr', elements: new Set([...internal, ...(input.stillInternal ?? [])]) });
  const rules = local.flatMap(({ spec, address }) => {
    const device = isOnLan(spec) && input.floating.get(spec.address ?? '');
    return device
      ? `ip saddr ${address} ip daddr != ${input.topology.range} oifname "${device}" snat to ${spec.address}`
      : [];
  });
  chains.set('lan_sources', { rules: [...new Set(rules)] });
}

/** An internal network still reaches its machine's own servers at the gateway. A test stack reaches only DNS there. */
function addTestStacks({ chains, sets }: Ruleset, input: RulesInput, local: readonly LocalContainer[]): void {
  const elements = new Set([
    ...local.flatMap(({ spec, address }) => (isInTestStack(spec) ? address : [])),
    ...(input.stillIsolated ?? []),
  ]);
  if (elements.size === 0) return;
  sets.set('isolated', { type: 'ipv4_addr', elements });
  chains.set('isolated_input', {
    hook: 'type filter hook input priority -20',
    rules: [
      'ip saddr != @isolated accept',
      'ct direction reply accept',
      `ip daddr ${input.topology.gateway} meta l4proto { tcp, udp } th dport ${GATEWAY_DNS_PORT} accept`,
      'goto refuse',
    ],
  });
}

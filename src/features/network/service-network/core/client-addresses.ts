import type { NodeId } from '#model/ids.ts';
import { PRIVATE_IPV4_RANGES } from '#model/ip-address.ts';
import { addressAt, gatewayOf, isIpv6, publicRelayAddress, SUBNET_MASK, subnetAt } from './addresses.ts';
import { CLIENT_TUNNEL_PORT, IS_MARKED, MARK_ENTERED_HERE, markOf, vniOf } from './client-tunnel.ts';
import { OVERHEAD, type Topology, vxlanMac } from './links.ts';
import type { Ruleset } from './ruleset.ts';

// The rules that let a replica see the address of an outside client that entered at another machine. ../README.md follows such a packet.

/**
 * What a replica sees of a public client whose address cannot be kept. It is in the former range of 6to4 relays (RFC 7526), which no client
 * has. Libraries count the ranges for documentation and for future use as private.
 */
export const PUBLIC_STAND_IN = '192.88.99.254';
/** Other machines probe this port of a machine's gateway address through the client tunnel. */
export const CLIENT_PROBE_PORT = 7456;
/** Marks the tunnel's own packets. It matches no routing rule, and a program cannot set it without privileges. */
export const MARK_ENCAPSULATED = '0x6e000000';

/** With that of IPv4. */
const TCP_HEADER_BYTES = 40;

export interface ClientsInput {
  readonly topology: Topology;
  /**
   * The machines to which the client tunnel is used, with their own addresses. A machine drops a packet from one of those,
   * so such a client does not keep its address.
   */
  readonly clientPaths?: ReadonlyMap<NodeId, readonly string[]>;
}

/** For the chain that translates sources. Unless the address is kept, a private client appears as the gateway and a public one as the stand-in. */
export function clientSourceRules({ range, subnet, gateway }: Topology): string[] {
  // The first address of a subnet stands for a public client between machines.
  const inTransit = addressAt(subnet, 0);
  const relay = publicRelayAddress(range);
  const forwarded = `ip saddr != ${range} ip daddr ${range} ip daddr != ${subnet}`;
  return [
    // Translating it to itself keeps other programs' masquerading away.
    `ct mark ${IS_MARKED} snat to ip saddr`,
    `ip saddr ${range} ip saddr & 0.0.0.255 == 0.0.0.0 ip daddr ${subnet} snat to ${PUBLIC_STAND_IN}`,
    `ip saddr ${relay} snat to ${inTransit}`,
    `${forwarded} ip saddr { ${PRIVATE_IPV4_RANGES.join(', ')} } snat to ${gateway}`,
    `${forwarded} snat to ${inTransit}`,
  ];
}

export function addClientTunnel({ chains, sets }: Ruleset, { topology, clientPaths }: ClientsInput): void {
  const { range, subnet, gateway, uplink, names, transport, others } = topology;
  if (others.length === 0) return;
  const tunnel = `"${names.clients}"`;
  const subnetOf = (index: number): string => addressAt(subnetAt(range, index), 0);
  const used = others.filter(({ node }) => clientPaths?.has(node));
  const define = (name: string, type: string, elements: readonly string[]): void =>
    void sets.set(name, { type, elements: new Set(elements) });
  define(
    'client_subnets',
    'ipv4_addr',
    used.map(({ index }) => subnetOf(index)),
  );
  define(
    'own_clients',
    'ipv4_addr . ipv4_addr',
    used.flatMap(({ node, index }) => clientPaths?.get(node)?.map((own) => `${own} . ${subnetOf(index)}`) ?? []),
  );
  define(
    'client_entries',
    'ether_addr : mark',
    others.map(({ index }) => `${vxlanMac(index)} : ${markOf(index)}`),
  );
  define(
    'gateways',
    'ipv4_addr',
    others.map(({ index }) => gatewayOf(subnetAt(range, index))),
  );

  const enter =
    `ct state new ct status dnat ip daddr & ${SUBNET_MASK} @client_subnets ` +
    `ip saddr . ip daddr & ${SUBNET_MASK} != @own_clients ct mark set ${MARK_ENTERED_HERE}`;
  const route = `ct mark ${IS_MARKED} meta mark set ct mark`;
  const segmentBytes = Math.min(...others.map(({ mtu }) => mtu)) - OVERHEAD.vxlan - TCP_HEADER_BYTES;
  const encapsulated = `udp dport ${CLIENT_TUNNEL_PORT} @th,96,24 ${vniOf(names)}`;
  const fromMachines =
    transport === 'routes' ? `iifname != { "lo", "${names.bridge}" }` : `iifname "${names[transport]}"`;
  // The first two follow the translation of the destination.
  chains.set('clients_prerouting', {
    hook: 'type filter hook prerouting priority -90',
    rules: [
      `ip saddr != ${range} ${enter}`,
      // For every packet, since a client may continue through another machine when the cluster's address moves.
      `iifname ${tunnel} ct direction original ct mark set ether saddr map @client_entries`,
      `ip saddr @gateways tcp sport ${CLIENT_PROBE_PORT} iifname != ${tunnel} drop`,
      route,
    ],
  });
  chains.set('clients_output', {
    hook: 'type route hook output priority -90',
    rules: [
      // Other addresses of this machine, such as that of Docker's bridge, may be the other machine's too.
      ...(isIpv6(uplink.address) ? [] : [`ip saddr ${uplink.address} ${enter}`]),
      `ip daddr @gateways tcp dport ${CLIENT_PROBE_PORT} ct mark set ${MARK_ENTERED_HERE}`,
      // This machine's ICMP errors to its own container belong to the connection too.
      `ip daddr != ${subnet} ${route}`,
    ],
  });
  chains.set('clients_postrouting', {
    hook: 'type filter hook postrouting priority 0',
    rules: [
      `oifname ${tunnel} tcp flags & syn == syn tcp option maxseg size set ${segmentBytes}`,
      `oifname ${tunnel} meta mark set ${MARK_ENCAPSULATED}`,
    ],
  });
  chains.set('clients_encapsulated', {
    hook: 'type filter hook output priority -300',
    rules: [
      `ip daddr @gateways ${encapsulated} meta mark != ${MARK_ENCAPSULATED} drop`,
      // Both directions are then one flow, which a stateful firewall accepts at either end without a rule for the port.
      // The kernel would adjust the absent checksum to a wrong one.
      `ip daddr @gateways ${encapsulated} udp sport set ${CLIENT_TUNNEL_PORT} udp checksum set 0`,
    ],
  });
  chains.set('clients_input', {
    hook: 'type filter hook input priority -15',
    rules: [
      `${encapsulated} ip saddr @gateways ip daddr ${gateway} ${fromMachines} accept`,
      `${encapsulated} drop`,
      `ip daddr ${gateway} tcp dport ${CLIENT_PROBE_PORT} iifname ${tunnel} goto refuse`,
      `ip daddr ${gateway} tcp dport ${CLIENT_PROBE_PORT} drop`,
    ],
  });
}

import { addressAt, gatewayOf, subnetAt } from './addresses.ts';
import { type HostRoute, type Names, OVERHEAD, ROUTE_PROTOCOL, type Topology, vxlanMac } from './links.ts';

// The client tunnel is a vxlan device between the machines' gateway addresses, inside the transport. It carries the connections of outside
// clients to replicas on other machines, which the transport cannot: WireGuard accepts a source address from only one peer.

/** The first records version in which every machine has it. */
export const CLIENT_TUNNEL_VERSION = 15;
/** UDP, between gateway addresses only. */
export const CLIENT_TUNNEL_PORT = 7455;

/** The upper half of the mark of a connection in the tunnel. The lower half is the index of the machine at which it entered. */
const MARK = 0x6f00_0000;
const MARK_MASK = 0xffff_0000;
/** In place of an index, at the machine where the connection entered. */
const ENTERED_HERE = 0x3fff;
const TABLES_PER_CLUSTER = ENTERED_HERE + 1;
/** Ahead of the main table, and of Tailscale's rules. */
const RULE_PRIORITY = 1000;

const hex = (n: number): string => `0x${n.toString(16)}`;
export const markOf = (index: number): string => hex(MARK + index);
export const MARK_ENTERED_HERE = markOf(ENTERED_HERE);
/** Follows `ct mark` or `meta mark` in a rule. */
export const IS_MARKED = `& ${hex(MARK_MASK)} == ${hex(MARK)}`;

const numberOf = ({ tag }: Names, bits: number): number => Number.parseInt(tag, 36) % 2 ** bits;
/** Clusters on one machine share the port, and differ in this. */
export const vniOf = (names: Names): number => numberOf(names, 24);
const firstTable = (names: Names): number => 0x4000_0000 + numberOf(names, 16) * TABLES_PER_CLUSTER;

/** An entry of `ip -json rule`. */
export interface RoutingRule {
  readonly priority: number;
  readonly src?: string;
  readonly srclen?: number;
  readonly fwmark?: string;
  readonly table?: string;
}

export function isOwnRule({ table }: RoutingRule, names: Names): boolean {
  const offset = Number(table) - firstTable(names);
  return offset >= 0 && offset < TABLES_PER_CLUSTER;
}

export const deleteRuleCommand = ({ priority, table }: RoutingRule): string =>
  `rule del priority ${priority} table ${table}`;

/** wg-quick puts its rules ahead of all that exist, and they would send our replies into its VPN. */
function priorityAmong(rules: readonly RoutingRule[]): number {
  const foreign = rules.filter(({ priority, fwmark }) => priority > 1 && (Number(fwmark) & MARK_MASK) !== MARK);
  return Math.min(RULE_PRIORITY, ...foreign.map(({ priority }) => priority - 1));
}

/** Without a checksum, since the rules change the source port. The packets inside have their own. */
export const createCommand = ({ names, index, gateway }: Topology): string =>
  `link add ${names.clients} address ${vxlanMac(index)} type vxlan id ${vniOf(names)} local ${gateway} ` +
  `dstport ${CLIENT_TUNNEL_PORT} noudpcsum nolearning`;

/** Lines for `bridge -batch`. */
export const forwardingCommands = ({ names, range, others }: Topology): string[] =>
  others.map(
    ({ index }) => `fdb replace ${vxlanMac(index)} dev ${names.clients} dst ${gatewayOf(subnetAt(range, index))}`,
  );

/**
 * Lines for `ip -batch`. One table leads marked packets to the other machines' subnets, and one table for each machine leads replies back
 * to it. A marked packet takes the same way in both directions, so any `rp_filter` accepts it.
 */
export function routingCommands(
  { names, range, subnet, uplink, others }: Topology,
  routes: readonly HostRoute[],
  rules: readonly RoutingRule[],
): string[] {
  const device = names.clients;
  const tableOf = (index: number): number => firstTable(names) + index;
  // That of the bridge, so a datagram that reaches a local replica reaches a remote one. The tunnel's own packet is then fragmented.
  const mtu = uplink.mtu - OVERHEAD.wireguard;
  const lines = [`link set ${device} mtu ${mtu} up`];
  const wantedRoutes = new Set<string>();
  const selectors = new Map([[tableOf(ENTERED_HERE), `fwmark ${hex(MARK)}/${hex(MARK_MASK)}`]]);
  for (const { index } of others) {
    const remote = subnetAt(range, index);
    const hop = addressAt(remote, 0);
    lines.push(`neigh replace ${hop} lladdr ${vxlanMac(index)} dev ${device} nud permanent`);
    for (const route of [`${remote} table ${tableOf(ENTERED_HERE)}`, `default table ${tableOf(index)}`]) {
      wantedRoutes.add(route);
      lines.push(`route replace ${route} via ${hop} dev ${device} onlink mtu lock ${mtu} proto ${ROUTE_PROTOCOL}`);
    }
    selectors.set(tableOf(index), `from ${subnet} fwmark ${markOf(index)}`);
  }
  for (const { dst, dev, table } of routes)
    if (dev === device && !wantedRoutes.has(`${dst} table ${table}`)) lines.push(`route del ${dst} table ${table}`);

  const priority = priorityAmong(rules);
  const isCurrent = (rule: RoutingRule): boolean =>
    rule.priority === priority &&
    selectors.has(Number(rule.table)) &&
    (rule.src === 'all' || `${rule.src}/${rule.srclen}` === subnet);
  const own = rules.filter((rule) => isOwnRule(rule, names));
  const present = new Set(own.filter(isCurrent).map(({ table }) => Number(table)));
  // systemd-networkd deletes the rules of any protocol but `kernel`. In a batch, ip may mistake that name for the last number it read.
  for (const [table, selector] of selectors)
    if (!present.has(table)) lines.push(`rule add priority ${priority} ${selector} table ${table} protocol 2`);
  // A deletion takes the first match, which is the older rule.
  return [...lines, ...own.filter((rule) => !isCurrent(rule)).map(deleteRuleCommand)];
}

import type { NodeId } from '#model/ids.ts';
import { cidrMatcher } from '#model/ip-address.ts';
import { PEER_PORT } from '#model/peer-address.ts';
import type { CompleteConfig, Transport } from '../model.ts';
import { addressAt, contains, isIpv6, overlaps, parseCidr, publicRelayAddress, subnetAt } from './addresses.ts';

// The devices and routes that connect this machine's subnet to the others.

/** Marks our routes. Unassigned in iproute2's rt_protos. */
export const ROUTE_PROTOCOL = '174';
const BRIDGE_PREFIX = 'torg-';
const MAX_OVERLAPS = 32;
const FIRST_PORT = 7500;
const PORTS = 400;
/** Bytes that a transport adds to an IPv4 packet. */
export const OVERHEAD: Readonly<Record<Transport, number>> = { wireguard: 60, vxlan: 50, routes: 0 };

export interface HostAddress {
  readonly device: string;
  readonly address: string;
  readonly prefix: number;
  readonly mtu: number;
  /** It has a lifetime. */
  readonly dynamic: boolean;
}

/** An entry of `ip -json route`. */
export interface HostRoute {
  readonly dst: string;
  readonly dev?: string;
  readonly protocol?: string;
  /** Absent: main. */
  readonly table?: string;
  /** Absent: unicast. */
  readonly type?: string;
}

/** Names of what a cluster owns on a machine. `bridge` also names the Docker network. */
export const namesFor = (tag: string) => ({
  tag,
  bridge: BRIDGE_PREFIX + tag,
  wireguard: `torgw-${tag}`,
  vxlan: `torgv-${tag}`,
  clients: `torgc-${tag}`,
  table: `taskorg_${tag}`,
});
export type Names = ReturnType<typeof namesFor>;

/** The way from one machine to another's subnet. */
export interface Tunnel {
  readonly node: NodeId;
  readonly index: number;
  readonly publicKey: string;
  /** Where its packets are sent, unless `via` is set. */
  readonly address: string;
  /** Of the packets inside. */
  readonly mtu: number;
  /** The machine that forwards them. */
  readonly via?: NodeId;
  /** Neither machine can dial the other. */
  readonly isRelayed: boolean;
  /** Which ends the other one sees at an address that is not their own. */
  readonly nat: { readonly here: boolean; readonly there: boolean };
}

/** This machine's place in the service network. */
export interface Topology extends CompleteConfig {
  readonly names: Names;
  readonly index: number;
  readonly subnet: string;
  readonly gateway: string;
  readonly uplink: HostAddress;
  readonly others: readonly Tunnel[];
  /** The pairs of machines between which this one forwards, as indexes of their subnets. */
  readonly forwarded: readonly (readonly [number, number])[];
  /** Other programs' routes that overlap the range. */
  readonly overlaps: readonly HostRoute[];
}

export const isOnLink = ({ address: own, prefix }: HostAddress, address: string): boolean =>
  cidrMatcher(`${own}/${prefix}`)(address);

export interface UplinkHints {
  /** The other members' addresses. */
  readonly peers: readonly string[];
  /** The device of each direct peer connection. */
  readonly devices: readonly string[];
  readonly registered?: string | undefined;
}

/**
 * Prefers a device that carries peer connections. Then IPv4, the registered address, the network that most peers are on, and that
 * of the default route. Without a connection the registered address stays, so that a restart changes nothing.
 */
export function chooseUplink(
  candidates: readonly HostAddress[],
  routes: readonly HostRoute[],
  { peers, devices, registered }: UplinkHints,
): HostAddress | undefined {
  const defaultDevice = routes.find(({ dst, table }) => dst === 'default' && table === undefined)?.dev;
  const scoresOf = (own: HostAddress): number[] => [
    Number(devices.length > 0 ? devices.includes(own.device) : own.address === registered),
    Number(!isIpv6(own.address)),
    Number(own.address === registered),
    peers.filter((peer) => peer !== own.address && isOnLink(own, peer)).length,
    Number(own.device === defaultDevice),
  ];
  return candidates
    .map((own) => ({ own, scores: scoresOf(own) }))
    .sort((a, b) => b.scores.map((score, i) => score - (a.scores[i] ?? 0)).find(Boolean) ?? 0)[0]?.own;
}

/** Not a default route, nor a half of one as VPN clients add them. */
const isSpecific = ({ dst }: HostRoute): boolean => dst !== 'default' && !dst.endsWith('/1');
export const isOwnRoute = (route: HostRoute, range: string): boolean =>
  route.protocol === ROUTE_PROTOCOL && route.table === undefined && contains(range, route.dst);

/** The networks and addresses of other programs. Another cluster shows by the routes of its bridge. */
export const foreignRoutes = (routes: readonly HostRoute[], names: Names): HostRoute[] =>
  routes.filter(
    (route) =>
      isSpecific(route) &&
      route.type !== 'throw' &&
      route.type !== 'broadcast' &&
      route.dev !== names.bridge &&
      (route.protocol !== ROUTE_PROTOCOL || route.dev?.startsWith(BRIDGE_PREFIX)),
  );

/** The widest first. */
export const overlappingRoutes = (routes: readonly HostRoute[], range: string, names: Names): HostRoute[] =>
  foreignRoutes(routes, names)
    .filter(({ dst }) => overlaps(dst, range))
    .sort((a, b) => parseCidr(a.dst).prefix - parseCidr(b.dst).prefix)
    .slice(0, MAX_OVERLAPS);

export const describeRoute = ({ dst, dev = 'this machine', table }: HostRoute): string =>
  `the route to ${dst} on ${dev}${table === undefined ? '' : ` (table ${table})`}`;

/** Why members cannot answer a machine with these addresses, by device. The bridge of its former cluster does not count. */
export function joinerOverlap(
  range: string | undefined,
  devices: Readonly<Record<string, readonly { readonly address: string }[] | undefined>>,
): { readonly reason: string; readonly hint: string } | undefined {
  if (range === undefined) return undefined;
  for (const [device, addresses] of Object.entries(devices)) {
    const own = addresses?.find(({ address }) => !isIpv6(address) && contains(range, address));
    if (own !== undefined && !device.startsWith(BRIDGE_PREFIX))
      return {
        reason: `this machine's address ${own.address} on ${device} overlaps the cluster's service range ${range}, which members route to their containers`,
        hint: 'give this machine an address outside the range, or stop the tasks, run task-org network configure --range RANGE on a member, and make a new token',
      };
  }
  return undefined;
}

/** Our route to the whole range would hide one that is as wide or wider. */
export const routesWholeRange = ({ range, overlaps: foreign }: Topology): boolean =>
  !foreign.some(({ dst }) => contains(dst, range));

/** The port of a new cluster. One whose peers have another TCP port, as a second cluster on a machine does, is shifted alike. */
export function* tunnelPorts(peerPort: number): Generator<number> {
  const shift = (((peerPort - PEER_PORT) % PORTS) + PORTS) % PORTS;
  for (let i = 0; i < PORTS; i++) yield FIRST_PORT + ((shift + i) % PORTS);
}

export const vxlanMac = (index: number): string =>
  `02:74:6f:00:${index.toString(16).padStart(4, '0').replace(/^../, '$&:')}`;

/**
 * The engine publishes a port before its container can answer ARP. A client that connects in between waits for the next request,
 * by default a second. An unused address is still given up after three seconds.
 */
const BRIDGE_ARP = 'retrans 50 mcast_probes 60';

/** Lines for `ip -batch`. They can be repeated. */
export function routeCommands(topology: Topology, present: readonly HostRoute[]): string[] {
  const { range, transport, names, gateway, uplink } = topology;
  const lines = [
    `link set ${names.bridge} up type bridge nf_call_iptables 1`,
    `address replace ${gateway}/${parseCidr(topology.subnet).prefix} broadcast + dev ${names.bridge}`,
    // The kernel adds this route with the address, but not again if somebody deletes it.
    `route replace ${topology.subnet} dev ${names.bridge} proto kernel scope link src ${gateway}`,
    `route replace local ${publicRelayAddress(range)} dev ${names.bridge}`,
    `ntable change name arp_cache dev ${names.bridge} ${BRIDGE_ARP}`,
  ];
  const widest = Math.max(uplink.mtu - OVERHEAD[transport], ...topology.others.map(({ mtu }) => mtu));
  if (transport !== 'routes') lines.push(`link set ${names[transport]} mtu ${widest} up`);
  // The whole range leads to the bridge, so that nothing addressed to it leaves by the default route.
  const wanted = new Map(routesWholeRange(topology) ? [[range, `dev ${names.bridge}`]] : []);
  for (const { index, address, mtu } of topology.others) {
    const subnet = subnetAt(range, index);
    const hop = addressAt(subnet, 0);
    if (transport === 'vxlan')
      lines.push(`neigh replace ${hop} lladdr ${vxlanMac(index)} dev ${names.vxlan} nud permanent`);
    const path = {
      wireguard: `dev ${names.wireguard}`,
      vxlan: `via ${hop} dev ${names.vxlan} onlink`,
      routes: `via ${address}`,
    };
    wanted.set(subnet, `${path[transport]} mtu ${mtu}`);
  }
  // `route replace` would delete the other program's route.
  for (const { dst, table } of topology.overlaps) if (table === undefined) wanted.delete(dst);
  for (const [dst, path] of wanted) lines.push(`route replace ${dst} ${path} src ${gateway} proto ${ROUTE_PROTOCOL}`);
  for (const route of present)
    if (isOwnRoute(route, range) && !wanted.has(route.dst))
      lines.push(`route del ${route.dst} proto ${ROUTE_PROTOCOL}`);
  return lines;
}

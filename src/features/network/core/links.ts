import type { CompleteConfig, Machine, Transport } from '../model.ts';
import { addressAt, contains, overlaps, parseCidr, subnetAt } from './addresses.ts';

// The devices and routes that connect this machine's subnet to the others.

/** Marks our routes. Unassigned in iproute2's rt_protos. */
const ROUTE_PROTOCOL = '174';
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
}

/** Names of what a cluster owns on a machine. `bridge` also names the Docker network. */
export const namesFor = (tag: string) => ({
  bridge: `torg-${tag}`,
  wireguard: `torgw-${tag}`,
  vxlan: `torgv-${tag}`,
  table: `taskorg_${tag}`,
});
export type Names = ReturnType<typeof namesFor>;

/** This machine's place in the service network. */
export interface Topology extends CompleteConfig {
  readonly names: Names;
  readonly index: number;
  readonly subnet: string;
  readonly gateway: string;
  readonly uplink: HostAddress;
  readonly others: readonly Machine[];
}

export const isOnLink = (own: HostAddress, address: string): boolean =>
  contains(`${own.address}/${own.prefix}`, address);

/** Prefers the network that most peers are on, then that of the default route. */
export function chooseUplink(
  candidates: readonly HostAddress[],
  routes: readonly HostRoute[],
  peers: readonly string[],
): HostAddress | undefined {
  const defaultDevice = routes.find(({ dst }) => dst === 'default')?.dev;
  const score = (own: HostAddress): number =>
    2 * peers.filter((peer) => peer !== own.address && isOnLink(own, peer)).length +
    Number(own.device === defaultDevice);
  return candidates.toSorted((a, b) => score(b) - score(a))[0];
}

/** Not a default route, nor a half of one as VPN clients add them. */
export const isSpecific = ({ dst }: HostRoute): boolean => dst !== 'default' && !dst.endsWith('/1');
export const isOwnRoute = (route: HostRoute, range: string): boolean =>
  route.protocol === ROUTE_PROTOCOL && contains(range, route.dst);

export const overlappingRoute = (routes: readonly HostRoute[], range: string, names: Names): HostRoute | undefined =>
  routes.find(
    (route) =>
      isSpecific(route) &&
      route.dev !== names.bridge &&
      route.protocol !== ROUTE_PROTOCOL &&
      overlaps(route.dst, range),
  );

export const vxlanMac = (index: number): string =>
  `02:74:6f:00:${index.toString(16).padStart(4, '0').replace(/^../, '$&:')}`;

/** The largest packet to a machine whose uplink has this MTU. */
export const pathMtu = ({ uplink, transport }: Topology, mtu: number): number =>
  Math.min(mtu, uplink.mtu) - OVERHEAD[transport];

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
    `ntable change name arp_cache dev ${names.bridge} ${BRIDGE_ARP}`,
  ];
  if (transport !== 'routes') lines.push(`link set ${names[transport]} mtu ${uplink.mtu - OVERHEAD[transport]} up`);
  // The whole range leads to the bridge, so that nothing addressed to it leaves by the default route.
  const wanted = new Map([[range, `dev ${names.bridge}`]]);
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
    wanted.set(subnet, `${path[transport]} mtu ${pathMtu(topology, mtu)}`);
  }
  for (const [dst, path] of wanted) lines.push(`route replace ${dst} ${path} src ${gateway} proto ${ROUTE_PROTOCOL}`);
  for (const route of present)
    if (isOwnRoute(route, range) && !wanted.has(route.dst))
      lines.push(`route del ${route.dst} proto ${ROUTE_PROTOCOL}`);
  return lines;
}

/** Keepalives make a rebooted machine shake hands at once; the others would use its old session for 15 s. */
export const wireguardConfig = ({ port, range, others }: Topology, privateKey: string): string =>
  [
    `[Interface]\nPrivateKey = ${privateKey}\nListenPort = ${port}\n`,
    ...others.map(
      ({ publicKey, address, index }) =>
        `[Peer]\nPublicKey = ${publicKey}\nEndpoint = ${address}:${port}\nAllowedIPs = ${subnetAt(range, index)}\nPersistentKeepalive = 25\n`,
    ),
  ].join('\n');

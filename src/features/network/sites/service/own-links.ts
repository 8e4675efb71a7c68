import { readFile } from 'node:fs/promises';
import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os';
import ipaddr from 'ipaddr.js';
import { isContainerNetwork, isServiceInterface } from '#adapters/libp2p/listen-addresses.ts';
import { SITE_LIMITS } from '#features/network/service-network/core.ts';
import type { OwnLink } from '../core/report.ts';

/** Tunnels that carry Ethernet frames. The others have no MAC address. */
const VPN = /^(tailscale|zt|tap|tun|wg|vpn|ham|nebula|tinc|edge|vxlan|gre|torg)/;
const NO_MAC = '00:00:00:00:00:00';

const subnetOf = (cidr: string): string =>
  `${(cidr.includes(':') ? ipaddr.IPv6 : ipaddr.IPv4).networkAddressFromCIDR(cidr)}/${cidr.split('/')[1]}`;

const rowsOf = (table: string): string[][] => table.split('\n').map((line) => line.trim().split(/\s+/));

/** The MAC address of each device's default gateway, from the texts of /proc/net/route and /proc/net/arp. */
function routersOf(routes: string, arp: string): Map<string, string> {
  const entries = rowsOf(routes).flatMap(([device = '', destination, gateway = '', , , , , mask]) => {
    if (destination !== '00000000' || mask !== '00000000') return [];
    const ip = Buffer.from(gateway, 'hex').reverse().join('.');
    const [, , , mac = NO_MAC] = rowsOf(arp).find((row) => row[0] === ip && row[5] === device) ?? [];
    return mac.length === NO_MAC.length && mac !== NO_MAC ? [[device, mac] as const] : [];
  });
  return new Map(entries.reverse());
}

/** A machine without a LAN has one link that no other machine can be on. */
export function linksOf(devices: NodeJS.Dict<NetworkInterfaceInfo[]>, routes: string, arp: string): OwnLink[] {
  const routers = routersOf(routes, arp);
  const links = Object.keys(devices)
    .filter((name) => !isContainerNetwork(name) && !isServiceInterface(name) && !VPN.test(name))
    .sort((a, b) => Number(routers.has(b)) - Number(routers.has(a)) || (a < b ? -1 : 1))
    .flatMap((name) => {
      const own = (devices[name] ?? []).filter(({ mac, internal }) => !internal && mac !== NO_MAC);
      const cidrs = own.flatMap(({ cidr }) => (cidr === null || cidr.startsWith('fe80:') ? [] : subnetOf(cidr)));
      const subnets = [...new Set(cidrs)].sort(
        (a, b) => Number(a.includes(':')) - Number(b.includes(':')) || (a < b ? -1 : 1),
      );
      const router = routers.get(name);
      return subnets.length === 0 ? [] : { subnets: subnets.slice(0, SITE_LIMITS.subnets), ...(router && { router }) };
    });
  return links.length > 0 ? links.slice(0, SITE_LIMITS.links) : [{ subnets: ['127.0.0.0/8'] }];
}

/** Needs no privilege, and starts no program. */
export async function readOwnLinks(): Promise<OwnLink[]> {
  const read = (name: string): Promise<string> => readFile(`/proc/net/${name}`, 'utf8').catch(() => '');
  const [routes, arp] = await Promise.all([read('route'), read('arp')]);
  return linksOf(networkInterfaces(), routes, arp);
}

import { writeFile } from 'node:fs/promises';
import { endianness, networkInterfaces } from 'node:os';
import { readText } from '#adapters/host/sysfs.ts';
import { isContainerNetwork } from '#adapters/libp2p/listen-addresses.ts';
import { subnetAt } from '../core/addresses.ts';
import { routesWholeRange, type Topology } from '../core/links.ts';
import { attempt, isInstalled } from './programs.ts';

// The kernel's network settings, read from /proc and /sys, which costs far less than starting a program.

export type ReadText = (path: string) => string | undefined;

const BRIDGE_FILTER = '/proc/sys/net/bridge/bridge-nf-call-';

const hasBridgeFilter = (read: ReadText): boolean => read(`${BRIDGE_FILTER}iptables`) !== undefined;

/**
 * Without br_netfilter, containers of one machine would bypass the rules. A newly loaded module filters every bridge, so
 * Docker's DROP policy would cut off those of virtual machines. Ours asks for filtering by itself (`nf_call_iptables`).
 */
export async function requireBridgeFilter(): Promise<void> {
  if (hasBridgeFilter(readText)) return;
  await attempt('modprobe', ['br_netfilter']);
  if (!hasBridgeFilter(readText)) throw new Error('load the kernel module br_netfilter');
  for (const family of ['iptables', 'ip6tables', 'arptables']) await writeFile(BRIDGE_FILTER + family, '0');
}

const ownDevices = ({ names, transport }: Topology): string[] =>
  transport === 'routes' ? [names.bridge] : [names.bridge, names[transport]];

const forwardingFile = (device: string): string => `/proc/sys/net/ipv4/conf/${device}/forwarding`;

/** Writing `net.ipv4.ip_forward` sets this for every device. */
export const isForwardingOff = (device: string, read: ReadText): boolean => read(forwardingFile(device)) === '0';

export async function enableOwnForwarding(topology: Topology): Promise<void> {
  for (const device of ownDevices(topology))
    if (isForwardingOff(device, readText)) await writeFile(forwardingFile(device), '1');
}

/** The main table, without the header. */
const routeLines = (read: ReadText): string[] => read('/proc/net/route')?.split('\n').slice(1) ?? [];

function destinationOf(line: string): string {
  const [, address = '', , , , , , mask = ''] = line.split('\t');
  const bytes = Buffer.from(address, 'hex');
  const prefix = Number.parseInt(mask, 16).toString(2).replaceAll('0', '').length;
  return `${(endianness() === 'LE' ? bytes.reverse() : bytes).join('.')}/${prefix}`;
}

/** The first thing that is wrong with the devices and routes that we made. `isLocal`: not just the way to one machine. */
export function linkDefect(topology: Topology, read: ReadText): { cause: string; isLocal: boolean } | undefined {
  const { names, range, subnet, others } = topology;
  const local = (cause: string) => ({ cause, isLocal: true });
  for (const device of ownDevices(topology)) {
    const flags = read(`/sys/class/net/${device}/flags`);
    if (flags === undefined) return local(`the device ${device} is missing`);
    if ((Number(flags) & 1) === 0) return local(`the device ${device} is down`);
    if (isForwardingOff(device, read)) return local(`forwarding is off on ${device}`);
  }
  if (!hasBridgeFilter(read)) return local('the kernel module br_netfilter is not loaded');
  if (read(`/sys/class/net/${names.bridge}/bridge/nf_call_iptables`) === '0')
    return local(`traffic within ${names.bridge} bypasses the firewall`);
  const routes = new Set(routeLines(read).map(destinationOf));
  // The kernel keeps the route to our own subnet for as long as the bridge has its address.
  const missing = [
    subnet,
    ...(routesWholeRange(topology) ? [range] : []),
    ...others.map(({ index }) => subnetAt(range, index)),
  ].find((to) => !routes.has(to));
  if (missing === undefined) return undefined;
  return { cause: `the route to ${missing} is missing`, isLocal: missing === subnet || missing === range };
}

/** Changes with the machine's own addresses, MTUs, routes and WireGuard programs, from which the topology is derived. */
export function hostSignature(): string {
  const devices = Object.entries(networkInterfaces())
    .filter(([name]) => !isContainerNetwork(name))
    .map(([name, addresses = []]) => [
      name,
      readText(`/sys/class/net/${name}/mtu`),
      addresses.flatMap(({ scopeid, cidr }) => (scopeid ? [] : cidr)),
    ]);
  // Only fib_trie has every table, and only the other file has devices and gateways.
  const routes = [readText('/proc/net/fib_trie'), routeLines(readText).filter((line) => !line.startsWith('torg'))];
  return JSON.stringify([devices, routes, isInstalled('wg'), isInstalled('wireguard-go')]);
}

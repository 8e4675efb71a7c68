import { networkInterfaces } from 'node:os';
import type { PeerDiscovery, PeerInfo, Startable } from '@libp2p/interface';
import { type MulticastDNSComponents, mdns } from '@libp2p/mdns';
import { isPrivateIp } from '@libp2p/utils';
import type { MulticastDNS } from 'multicast-dns';
import { readText } from '../host/sysfs.ts';
import { requireInternals } from './internals.ts';
import { isContainerNetwork } from './listen-addresses.ts';
import type { MdnsSocket } from './mdns-service.ts';
import { quietLogger } from './node.ts';

/** Linux's default limit of multicast memberships per socket. The library takes one per interface. */
const MAX_MEMBERSHIPS = 20;
const LONGEST_TIMER_MS = 2 ** 31 - 1;

type Library = { readonly mdns: MulticastDNS & { update(): void }; serviceTag: string };

/**
 * The address that @libp2p/mdns can serve, if any. It announces only private addresses, and leaves the outgoing interface to
 * the kernel. That choice is certain only with a default route and a single network: a VPN's rules may divert multicast.
 */
export function libraryAddress(): string | undefined {
  const all = Object.entries(networkInterfaces()).flatMap(([name, addresses = []]) =>
    addresses.filter(({ family }) => family === 'IPv4').map((entry) => ({ name, ...entry })),
  );
  const [only, second] = all.filter(({ name, internal }) => !internal && !isContainerNetwork(name));
  if (!only || second || all.length > MAX_MEMBERSHIPS || !isPrivateIp(only.address)) return undefined;
  const routes = readText('/proc/net/route', 'utf8') ?? '';
  const isDefault = ([name, , , , , , , mask]: string[]): boolean => name === only.name && mask === '00000000';
  return routes.split('\n').some((line) => isDefault(line.split('\t'))) ? only.address : undefined;
}

/**
 * Starts @libp2p/mdns, which opens the socket and reads the answers. Its own answers and queries are turned off, because it has neither
 * a rate limit nor back-off. It always sends one query as it starts, so it gets the service tag only afterwards.
 */
export function openLibrarySocket(
  init: { readonly serviceTag: string; readonly peerName: string; readonly port?: number },
  onPeer: (peer: PeerInfo) => void,
): MdnsSocket {
  const components = { logger: quietLogger, addressManager: { getAddresses: (): unknown[] => [] } };
  const options = { ...init, serviceTag: `_none.${init.serviceTag}`, broadcast: false, interval: LONGEST_TIMER_MS };
  const discovery = mdns(options)(components as MulticastDNSComponents) as PeerDiscovery & Startable;
  discovery.addEventListener('peer', ({ detail }) => onPeer(detail));
  void discovery.start();
  const library = requireInternals<Library>('@libp2p/mdns', discovery, {
    'mdns.update': 'function',
    serviceTag: 'string',
  });
  library.serviceTag = init.serviceTag;
  const socket = library.mdns;
  // Join the group once. Joining on each new container network blocks the event loop on the kernel's network lock.
  const join = socket.update;
  socket.update = () => {
    socket.update = () => {};
    join();
  };
  return { mdns: socket, close: async () => discovery.stop() };
}

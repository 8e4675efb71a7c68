import { readFileSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import type { PeerInfo } from '@libp2p/interface';
import { type MulticastDNSComponents, mdns } from '@libp2p/mdns';
import { isPrivateIp } from '@libp2p/utils';
import { type Multiaddr, multiaddr } from '@multiformats/multiaddr';
import type { MulticastDNS } from 'multicast-dns';
import { requireInternals } from './internals.ts';
import { isContainerNetwork } from './listen-addresses.ts';
import { quietLogger } from './node.ts';

/** Linux's default limit of multicast memberships per socket. The library takes one per interface. */
const MAX_MEMBERSHIPS = 20;
const LONGEST_TIMER_MS = 2 ** 31 - 1;

/**
 * The address that @libp2p/mdns can serve, if any. It announces only private addresses, and leaves the outgoing interface to
 * the kernel. That choice is certain only with a default route and a single network: a VPN's rules may divert multicast.
 */
export function libraryAddress(interfaces = networkInterfaces(), routes = readRoutes()): string | undefined {
  const all = Object.entries(interfaces).flatMap(([name, addresses = []]) =>
    addresses.filter(({ family }) => family === 'IPv4').map((entry) => ({ name, ...entry })),
  );
  const [only, second] = all.filter(({ name, internal }) => !internal && !isContainerNetwork(name));
  if (!only || second || all.length > MAX_MEMBERSHIPS || !isPrivateIp(only.address)) return undefined;
  const isDefault = ([name, , , , , , , mask]: string[]): boolean => name === only.name && mask === '00000000';
  return routes.split('\n').some((line) => isDefault(line.split('\t'))) ? only.address : undefined;
}

function readRoutes(): string {
  try {
    return readFileSync('/proc/net/route', 'utf8');
  } catch {
    return '';
  }
}

export interface LibraryDiscovery {
  readonly socket: MulticastDNS;
  announce(addresses: readonly string[]): void;
  stop(): Promise<void>;
}

interface Internals {
  readonly mdns: MulticastDNS & { update(): void };
  _onMdnsQuery(query: object): void;
  stop(): Promise<void>;
}

/** Starts @libp2p/mdns. The caller times queries and answers: the library has neither back-off nor a rate limit. */
export function startLibraryDiscovery(
  init: { readonly serviceTag: string; readonly peerName: string; readonly port?: number },
  onPeer: (peer: PeerInfo) => void,
): LibraryDiscovery {
  let announced: Multiaddr[] = [];
  const components = { logger: quietLogger, addressManager: { getAddresses: () => announced } };
  const discovery = mdns({ ...init, interval: LONGEST_TIMER_MS })(components as MulticastDNSComponents);
  discovery.addEventListener('peer', ({ detail }) => onPeer(detail));
  void requireInternals<{ start(): Promise<void> }>('@libp2p/mdns', discovery, { start: 'function' }).start();
  const library = requireInternals<Internals>('@libp2p/mdns', discovery, {
    'mdns.update': 'function',
    _onMdnsQuery: 'function',
    stop: 'function',
  });
  const socket = library.mdns;
  socket.removeAllListeners('query');
  // Join the group once. Joining on each new container network blocks the event loop on the kernel's network lock.
  const join = socket.update;
  socket.update = () => {
    socket.update = () => {};
    join();
  };
  return {
    socket,
    announce: (addresses) => {
      announced = addresses.map((address) => multiaddr(address));
      library._onMdnsQuery({ questions: [{ name: init.serviceTag, type: 'PTR' }] });
    },
    stop: () => library.stop(),
  };
}

import { networkInterfaces } from 'node:os';
import type { NodeId } from '#model/ids.ts';
import { ipOf, isLoopback, withoutPeerId } from './address-book.ts';
import type { BuiltNode } from './node.ts';

/** A network between the containers of one machine, made and removed as they come and go. */
export const isContainerNetwork = (name: string): boolean =>
  /^(docker|br-[0-9a-f]{12}$|veth|cni|flannel|podman|torg[cvw]?-)/.test(name);
/** Ends the interface label of a task's floating address. */
export const FLOATING_LABEL = ':to';
/** Addresses of the service network, and floating ones, are never advertised as the machine's. */
export const isServiceInterface = (name: string): boolean => name.startsWith('torg-') || name.endsWith(FLOATING_LABEL);
const isBridge = (name: string): boolean => isContainerNetwork(name) || /^(br-|virbr|lxc)/.test(name);

/**
 * Multiaddrs others can dial, with the PeerId: the machine's own networks first, then bridges of container engines (which
 * lead nowhere from other machines), loopback last (for several peers on one machine). Read anew each time: interfaces
 * come and go.
 */
export function listenAddresses(node: BuiltNode, self: NodeId): string[] {
  const bridges = new Set<string>();
  const hidden = new Set<string>();
  for (const [name, addresses] of Object.entries(networkInterfaces())) {
    if (isServiceInterface(name)) for (const { address } of addresses ?? []) hidden.add(address);
    if (isBridge(name)) for (const address of addresses ?? []) bridges.add(address.address);
  }
  const rank = (address: string): number => (isLoopback(address) ? 2 : bridges.has(ipOf(address) ?? '') ? 1 : 0);
  return (
    node.components.transportManager
      .getAddrs()
      .map((address) => withoutPeerId(address.toString()))
      .filter((address) => address !== null)
      .filter((address) => !hidden.has(ipOf(address) ?? ''))
      // Link-local IPv6 needs a zone that means nothing to others.
      .filter((address) => !address.startsWith('/ip6/fe80'))
      .sort((a, b) => rank(a) - rank(b))
      .map((address) => `${address}/p2p/${self}`)
  );
}

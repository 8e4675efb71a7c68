import { cidrMatcher, parseIp } from '#model/ip-address.ts';

const isSubnet = (text: string): boolean => {
  const [, address = '', prefix] = /^(.+)\/(\d{1,3})$/.exec(text) ?? [];
  const kind = parseIp(address)?.kind();
  return kind !== undefined && Number(prefix) <= (kind === 'ipv4' ? 32 : 128);
};

/** False for a malformed subnet. */
export const isInSubnet = (subnet: string, address: string): boolean =>
  isSubnet(subnet) && cidrMatcher(subnet)(address);

export const subnetsOverlap = (a: string, b: string): boolean =>
  a === b || isInSubnet(a, b.split('/')[0] ?? '') || isInSubnet(b, a.split('/')[0] ?? '');

/** The IP address of a multiaddr, unless that leads through a relay. */
export const hostOf = (multiaddr: string): string | undefined =>
  /^\/ip[46]\/([^/]+)(?!.*p2p-circuit)\//.exec(multiaddr)?.[1];

/** Whether none of its IPv4 addresses is a public one. IPv6 says nothing: homes have public addresses behind their routers' firewalls. */
export const hasOnlyPrivateAddresses = (multiaddrs: readonly string[]): boolean =>
  multiaddrs.every((one) => {
    const ip = parseIp(hostOf(one) ?? '');
    return ip?.kind() !== 'ipv4' || ['private', 'loopback', 'linkLocal', 'carrierGradeNat'].includes(ip.range());
  });

/**
 * Chooses a machine where the records do not say at which one something was deployed. A public machine comes last, because a
 * port that is closed by mistake is noticed, and one that is open by mistake is not.
 */
export function likeliestOrigin<T extends { readonly name: string; readonly isPrivate: boolean }>(
  members: readonly T[],
  submitter: T | undefined,
): T | undefined {
  const candidates = [...(submitter ? [submitter] : []), ...members.toSorted((a, b) => (a.name < b.name ? -1 : 1))];
  return candidates.find(({ isPrivate }) => isPrivate) ?? candidates[0];
}

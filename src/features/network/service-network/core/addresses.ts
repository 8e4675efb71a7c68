import { IsIPv4 } from 'typebox/format';
import { PRIVATE_IPV4_RANGES } from '#model/ip-address.ts';

// The address plan. The first quarter of the cluster's range holds virtual IPs (VIPs); the rest is one /24 per machine.

const SUBNET_SIZE = 256;
export const SUBNET_MASK = '255.255.255.0';
const PRIVATE_RANGES = [...PRIVATE_IPV4_RANGES, '100.64.0.0/10', '198.18.0.0/15'];

const toNumber = (address: string): number => address.split('.').reduce((sum, part) => sum * 256 + Number(part), 0);
const toText = (n: number): string => `${n >>> 24}.${(n >>> 16) & 255}.${(n >>> 8) & 255}.${n & 255}`;

export const isIpv6 = (address: string): boolean => address.includes(':');

/** A bare address counts as /32. */
export function parseCidr(cidr: string): { start: number; size: number; prefix: number } {
  const [address = '', prefix = '32'] = cidr.split('/');
  const size = 2 ** (32 - Number(prefix));
  return { start: Math.floor(toNumber(address) / size) * size, size, prefix: Number(prefix) };
}

export function contains(outer: string, inner: string): boolean {
  const [a, b] = [parseCidr(outer), parseCidr(inner)];
  return a.start <= b.start && b.start + b.size <= a.start + a.size;
}

export const overlaps = (a: string, b: string): boolean => contains(a, b) || contains(b, a);
export const overlapsPrivate = (cidr: string): boolean => PRIVATE_RANGES.some((range) => overlaps(range, cidr));
export const addressAt = (cidr: string, offset: number): string => toText(parseCidr(cidr).start + offset);

export const vipRange = (range: string): string => `${addressAt(range, 0)}/${parseCidr(range).prefix + 2}`;
export const vipCapacity = (range: string): number => parseCidr(range).size / 4 - 2;
/** The local address from which a relay connects for a public client. It is no task's, and never leaves the machine. */
export const publicRelayAddress = (range: string): string => addressAt(range, 0);
export const vipAt = (range: string, index: number): string => addressAt(range, index + 1);

export const machineCapacity = (range: string): number => (parseCidr(range).size * 0.75) / SUBNET_SIZE;
export const subnetAt = (range: string, index: number): string =>
  `${addressAt(range, parseCidr(range).size / 4 + index * SUBNET_SIZE)}/24`;
export const gatewayOf = (subnet: string): string => addressAt(subnet, 1);

export const CONTAINERS_PER_MACHINE = SUBNET_SIZE - 3;
export const containerAt = (subnet: string, index: number): string => addressAt(subnet, index + 2);

/** The first free index below `capacity`, searching from `from` and wrapping round. */
export function nextFree(from: number, capacity: number, isTaken: (index: number) => boolean): number | undefined {
  for (let i = 0; i < capacity; i++) if (!isTaken((from + i) % capacity)) return (from + i) % capacity;
  return undefined;
}

export function rangeProblem(range: string): string | undefined {
  const [, address = '', prefix] = /^(.*)\/(1\d|2[0-2])$/.exec(range) ?? [];
  if (!IsIPv4(address)) return `expected a range from /10 to /22 such as 10.200.0.0/14, found '${range}'`;
  if (addressAt(range, 0) !== address) return `${range} has host bits set; use ${addressAt(range, 0)}/${prefix}`;
  if (!PRIVATE_RANGES.some((outer) => contains(outer, range)))
    return `${range} is not private; choose a part of ${PRIVATE_RANGES.join(', ')}`;
  return undefined;
}

/** A range that overlaps none of `routes`. `seed` makes clusters differ. */
export function chooseRange(seed: number, routes: readonly string[]): string | undefined {
  const candidates = Array.from({ length: 12 }, (_, i) => `10.${192 + ((seed + i) % 12) * 4}.0.0/14`);
  return [...candidates, '172.28.0.0/14', '172.24.0.0/14', '198.18.0.0/15'].find(
    (range) => !routes.some((route) => overlaps(route, range)),
  );
}

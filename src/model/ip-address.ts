import ipaddr from 'ipaddr.js';

/** Undefined for anything but a plain address. ipaddr.js alone would accept `1`, octal and hexadecimal parts, and a zone. */
export function parseIp(text: string): ipaddr.IPv4 | ipaddr.IPv6 | undefined {
  const isPlain = ipaddr.IPv4.isValidFourPartDecimal(text) || (!text.includes('%') && ipaddr.IPv6.isValid(text));
  return isPlain ? ipaddr.parse(text) : undefined;
}

/** Returns a membership test for `ADDRESS/PREFIX`. Addresses of the other IP version, and malformed ones, are outside. */
export function cidrMatcher(cidr: string): (address: string) => boolean {
  const [base, prefix] = ipaddr.parseCIDR(cidr);
  return (address) => {
    const ip = parseIp(address);
    return ip?.kind() === base.kind() && ip.match(base, prefix);
  };
}

export const PRIVATE_IPV4_RANGES: readonly string[] = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16'];

/** Whether a list of local clients admits a socket's remote address: private, loopback or link-local. */
export const isLocalClient = (address: string | undefined): boolean =>
  address !== undefined &&
  ipaddr.isValid(address) &&
  ['private', 'uniqueLocal', 'loopback', 'linkLocal'].includes(ipaddr.process(address).range());

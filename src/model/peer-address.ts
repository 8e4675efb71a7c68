import { formatEndpoint } from './endpoint.ts';

// A peer's address as people write it, and as the multiaddr that is stored and sent.

export const PEER_PORT = 7420;
export const ADDRESS_FORMS = 'an address such as vm.example.org, 203.0.113.7:7420 or [2001:db8::1]:7420';

const OCTET = '(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)';
const IPV4 = new RegExp(`^(${OCTET}\\.){3}${OCTET}$`);
/** The last label is not a number: the resolver would read `10.1` or `0x7f` as an IP address. */
const NAME = /^(\w[\w-]{0,62}\.)*(?!0x)(?=[\w-]*[a-z])\w[\w-]{0,62}\.?$/;
/** The multiaddr must fit the 256 characters that a join request allows. */
const MAX_NAME_LENGTH = 240;

function hostPart(host: string): string | undefined {
  if (IPV4.test(host)) return host === '0.0.0.0' ? undefined : `/ip4/${host}`;
  if (!host.startsWith('[')) return host.length <= MAX_NAME_LENGTH && NAME.test(host) ? `/dns/${host}` : undefined;
  const ip = URL.parse(`http://${host}`)?.hostname.slice(1, -1);
  return ip === undefined || ip === '::' || ip.startsWith('fe80:') ? undefined : `/ip6/${ip}`;
}

/** `HOST[:PORT]` as a multiaddr, which itself passes unchanged. Undefined for what no other machine could dial. */
export function toMultiaddr(given: string, defaultPort: number = PEER_PORT): string | undefined {
  if (given.startsWith('/')) return /^\/[a-z0-9]+\/\S+$/.test(given) ? given : undefined;
  const text = given.trim().toLowerCase();
  // `2001:db8::1:7420` is a valid address, but most likely one with a port and without its brackets.
  const isBareIpv6 = /^[\da-f]*:[\da-f]*:[\da-f:.]*$/.test(text) && !text.endsWith(`:${defaultPort}`);
  const [, host = '', port = defaultPort] =
    /^(\[[\da-f:.]+\]|[^:[\]]+)(?::(\d{1,5}))?$/.exec(isBareIpv6 ? `[${text}]` : text) ?? [];
  const prefix = hostPart(host);
  return prefix && Number(port) >= 1 && Number(port) <= 65_535 ? `${prefix}/tcp/${Number(port)}` : undefined;
}

/** A TCP multiaddr as `HOST:PORT`. */
export function formatAddress(multiaddr: string): string {
  const [, , host = '', protocol, port = ''] = multiaddr.split('/');
  return protocol === 'tcp' ? formatEndpoint({ host, port: Number(port) }) : multiaddr;
}

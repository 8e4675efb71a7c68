import { schemeAt } from '#model/web-ports.ts';
import type { NodeView, TaskView } from '#services/api/schemas.ts';

// Where a browser reaches a task's domains and published ports.

const ANY = ['*', '0.0.0.0', '[::]'];

/** Without `url`, it is shown as text. */
export interface Address {
  readonly text: string;
  readonly url?: string | undefined;
}

export interface Viewpoint {
  /** As in the page's URL. */
  readonly hostname: string;
  /** The page's port is not the peer's own, or that is not known yet. */
  readonly isForwarded: boolean;
  readonly self: string;
  readonly nodes: readonly Pick<NodeView, 'name' | 'address' | 'role'>[];
}

const isLoopback = (host: string): boolean => /^(127\.[\d.]+|\[::1\]|(.+\.)?localhost)$/.test(host);
const bracketed = (host: string): string => (host.includes(':') ? `[${host}]` : host);

/** A wildcard has no address to open. */
export const domainAddress = (text: string): Address => ({
  text,
  url: /^[a-z0-9][\w.~/-]*$/.test(text) ? `https://${text}` : undefined,
});

/** The name under which the browser reaches what listens on `ip` of a machine. */
function hostOf(ip: string, machine: string, { hostname, isForwarded, self, nodes }: Viewpoint): string | undefined {
  if (!ANY.includes(ip) && !isLoopback(ip)) return ip;
  const [, , own] = nodes.find(({ name }) => name === machine)?.address.split('/') ?? [];
  if (!own) return undefined;
  // A page on loopback may have come through a tunnel, so loopback counts only for a peer that has no other address.
  const isLocal = isLoopback(bracketed(own)) && isLoopback(hostname) && !isForwarded;
  if (isLoopback(ip)) return isLocal ? ip : undefined;
  // Only ingress ports are sure to answer over IPv6.
  if (machine === self && !isLoopback(hostname) && (ip === '*' || !hostname.startsWith('['))) return hostname;
  return isLocal || !isLoopback(bracketed(own)) ? bracketed(own) : undefined;
}

/** Domains, then ports. A replica's own port is left out if a stable one leads to it. */
export function addressesOf(
  task: Pick<TaskView, 'domains' | 'endpoints' | 'publishedOn' | 'slots'>,
  from: Viewpoint,
): Address[] {
  const running = task.slots.filter(({ state }) => state === 'running');
  const isWitness = from.nodes.some(({ name, role }) => name === from.self && role === 'witness');
  const nearest = (isWitness && running[0]?.node) || from.self;
  const { publishedOn = [nearest] } = task;
  const entry = publishedOn.includes(nearest) ? nearest : (publishedOn[0] ?? '');
  const address = (ip: string, port: number, target: string, machine: string, where: string): Address => {
    const host = hostOf(ip, machine, from);
    const container = Number.parseInt(target, 10);
    const isWeb = target.endsWith('/tcp') && schemeAt(container) !== undefined;
    const scheme = port === 443 ? 'https' : schemeAt(container);
    const text = `${ANY.includes(ip) ? '' : `${ip}:`}${port}→${target}${where}`;
    return { text, url: host && isWeb && running.length > 0 ? `${scheme}://${host}:${port}` : undefined };
  };
  const { endpoints = [], domains = [] } = task;
  const stable = endpoints.map((text) => {
    const [, ip, port, target] = /^(.+):(\d+)->(.+)$/.exec(text) ?? [];
    return ip && target ? address(ip, Number(port), target, entry, '') : { text };
  });
  const floating = endpoints.find((text) => !text.includes('->'));
  const own = running.flatMap(({ node, ports }) =>
    ports.flatMap(({ hostIp, host, container, protocol }) => {
      const target = `${container}/${protocol}`;
      if (endpoints.some((text) => text.endsWith(`->${target}`))) return [];
      if (floating && !hostIp) return address(floating, host, target, '', '');
      return address(bracketed(hostIp ?? '0.0.0.0'), host, target, node ?? '', ` on ${node}`);
    }),
  );
  return [...domains.map(domainAddress), ...stable, ...own];
}

import type { Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';

// In `8000-8005:80`, Docker gives each container the first free port of the range. Here those ports lead to all replicas.

type Port = NonNullable<Service['ports']>[number];

export interface PublishedPort {
  readonly port: Port;
  /** 0 for any free one. */
  readonly host: number;
}

/** Leaves most of a task's ports for its other entries. */
const MAX_PER_RANGE = 32;

const isIpv6 = (address: string): boolean => address.includes(':');

function collides({ port, host }: PublishedPort, other: PublishedPort): boolean {
  if (host !== other.host || port.protocol !== other.port.protocol) return false;
  return !port.host_ip || !other.port.host_ip || isIpv6(port.host_ip) === isIpv6(other.port.host_ip);
}

function rangeOf({ published = '' }: Port): { readonly first: number; readonly last: number } {
  const [first = 0, last = first] = published.split('-').map(Number);
  return { first, last };
}

/** A port that answers only where its replica runs needs no second one, because such replicas never share a machine. */
function portsWanted({ deploy, scale }: Service, { mode, host_ip: address }: Port): number {
  const isOnOneMachine = mode === 'host' || ![undefined, '', '0.0.0.0', '::'].includes(address);
  return isOnOneMachine ? 1 : (deploy?.replicas ?? scale ?? 1);
}

/**
 * The service's host ports. Every range of the project gets its first port before any gets a second, in the order of the services'
 * names, so that scaling one service changes no other's first port. A range without a free port keeps its first, which then conflicts.
 */
export function publishedPortsOf({ allServices }: Project, own: Service): PublishedPort[] {
  const entries = [...allServices]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([, service]) => (service.ports ?? []).map((port) => ({ service, port, ...rangeOf(port) })));
  const ranges = entries.filter(({ first, last }) => last > first);
  const taken = entries.filter(({ first, last }) => last <= first).map((one) => ({ ...one, host: one.first }));
  function take(range: (typeof ranges)[number], count: number): void {
    const { port, first, last } = range;
    for (let host = first, left = count; host <= last && left > 0; host++) {
      if (taken.some((other) => collides({ port, host }, other))) continue;
      taken.push({ ...range, host });
      left--;
    }
  }
  for (const range of ranges) take(range, 1);
  for (const range of ranges) take(range, Math.min(MAX_PER_RANGE, portsWanted(range.service, range.port)) - 1);
  const hosts = Map.groupBy(
    taken.filter(({ service }) => service === own),
    ({ port }) => port,
  );
  return (own.ports ?? []).flatMap<PublishedPort>((port) => hosts.get(port) ?? { port, host: rangeOf(port).first });
}

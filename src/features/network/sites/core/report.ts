import type { Static } from 'typebox';
import { sameValue } from '#core/state/stable.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isLoopback } from '#model/endpoint.ts';
import type { NodeId } from '#model/ids.ts';
import type { TimeZoneFiles } from '#model/time-zone.ts';
import { type Firewall, type LinkReport, machineSites, SITE_LIMITS } from '#features/network/service-network/core.ts';
import { isInSubnet } from './addresses.ts';
import { linkLike, type Report } from './links.ts';

// What a machine reports about itself, and when.

export type OwnLink = Omit<LinkReport, 'neighbours'>;

export interface Observation {
  readonly state: ClusterState;
  readonly self: NodeId;
  readonly links: readonly OwnLink[];
  readonly firewall: Firewall | undefined;
  readonly timeZone?: TimeZoneFiles | undefined;
  /** The ends of direct connections on which a member has proven its identity. A probe has no `localHost`. */
  readonly contacts: readonly { readonly node: NodeId; readonly remoteHost: string; readonly localHost?: string }[];
}

export const isOnLink = ({ subnets }: OwnLink, address: string): boolean =>
  subnets.some((subnet) => isInSubnet(subnet, address));

/** Whether the records lack that this member is on the link, and could hold it. */
export function isUnproven({ state, self }: Pick<Observation, 'state' | 'self'>, link: OwnLink, node: NodeId): boolean {
  const other = linkLike(state, node, link);
  return other === undefined
    ? machineSites.get(state, node) === undefined
    : other.id !== linkLike(state, self, link)?.id;
}

/** Those that change the records come first. A tunnel may end on loopback too, so there the other must describe the same link. */
function neighboursOn(seen: Observation, link: OwnLink): NodeId[] {
  const found = seen.contacts.filter(({ node, remoteHost, localHost = remoteHost }) => {
    if (!isLoopback(remoteHost)) return isOnLink(link, remoteHost) && isOnLink(link, localHost);
    const other = linkLike(seen.state, node, link);
    return sameValue(other?.subnets, link.subnets) && other?.router === link.router;
  });
  const nodes = [...new Set(found.map(({ node }) => node))].sort();
  const { true: fresh = [], false: rest = [] } = Object.groupBy(nodes, (node) => `${isUnproven(seen, link, node)}`);
  return [...fresh, ...rest].slice(0, SITE_LIMITS.neighbours);
}

/** Undefined if it would tell nothing new. A connection that ends is no news: a machine that is down is still at its site. */
export function dueReport(seen: Observation): Static<typeof Report> | undefined {
  const { state, self, firewall, timeZone } = seen;
  const links = seen.links.map((link) => ({ ...link, neighbours: neighboursOn(seen, link) }));
  const before = machineSites.get(state, self);
  const isRecorded = (link: LinkReport, i: number): boolean => {
    const old = before?.links[i];
    const isNews = (node: NodeId): boolean =>
      machineSites.get(state, node) !== undefined && isUnproven(seen, link, node) && !old?.neighbours.includes(node);
    return (
      sameValue(old?.subnets, link.subnets) &&
      (link.router ?? old?.router) === old?.router &&
      !link.neighbours.some(isNews)
    );
  };
  const isSame =
    before?.links.length === links.length &&
    links.every(isRecorded) &&
    sameValue(before.firewall, firewall) &&
    sameValue(before.timeZone, timeZone);
  return isSame ? undefined : { links, ...(firewall && { firewall }), ...(timeZone && { timeZone }) };
}

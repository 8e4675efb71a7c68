import { Type } from 'typebox';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed } from '#model/record-schemas.ts';
import { TimeZoneFiles } from '#model/time-zone.ts';
import {
  Firewall,
  LinkReport,
  type MachineSite,
  machineSites,
  origins,
  SITE_LIMITS,
} from '#features/network/service-network/core.ts';
import { subnetsOverlap } from './addresses.ts';

// Decides which machines are on one LAN. See ../README.md.

type Link = MachineSite['links'][number];

export const Report = Closed({
  links: Type.Array(LinkReport, { minItems: 1, maxItems: SITE_LIMITS.links }),
  firewall: Type.Optional(Firewall),
  timeZone: Type.Optional(TimeZoneFiles),
});

const sharesSubnet = (a: Pick<LinkReport, 'subnets'>, b: Pick<LinkReport, 'subnets'>): boolean =>
  a.subnets.some((one) => b.subnets.some((other) => subnetsOverlap(one, other)));

/** The link of a machine's record that could be this one. */
export const linkLike = (state: ClusterState, node: NodeId, link: Pick<LinkReport, 'subnets'>): Link | undefined =>
  machineSites.get(state, node)?.links.find((one) => sharesSubnet(one, link));

/** Locally administered addresses, and those of VRRP, HSRP and the like, repeat across hypervisors and providers. */
const isUniqueMac = (mac: string | undefined): boolean =>
  mac !== undefined &&
  /^.[048c]:/.test(mac) &&
  !/^(00:00:(00|5e|0c)|00:07:b4|00:05:73|00:1c:73|00:09:0f|00:1c:42|44:38:39)/.test(mac);

/** A machine that finds another router at the same addresses may have been carried to another home. */
function earlierLink(state: ClusterState, node: NodeId, link: LinkReport): Link | undefined {
  const before =
    linkLike(state, node, link) ??
    machineSites.get(state, node)?.links.find(({ router }) => router === link.router && isUniqueMac(router));
  if (before === undefined || (link.router ?? before.router) === (before.router ?? link.router)) return before;
  return link.neighbours.some((other) => linkLike(state, other, link)?.id === before.id) ? before : undefined;
}

/** The ids under which other machines know this LAN. A record with another router may be out of date, unless it names this machine. */
function knownIds(state: ClusterState, self: NodeId, link: LinkReport): number[] {
  return [...machineSites.all(state).keys()].flatMap((node) => {
    const isNeighbour = link.neighbours.includes(node as NodeId);
    const other = node === self ? undefined : linkLike(state, node as NodeId, link);
    if (other === undefined) return [];
    const isSame =
      other.router === link.router
        ? isNeighbour || isUniqueMac(link.router)
        : isNeighbour && other.neighbours.includes(self);
    return isSame ? other.id : [];
  });
}

function replaceIds(change: Change, ids: readonly number[], id: number): void {
  const renamed = (one: number): number => (ids.includes(one) ? id : one);
  const isChanged = (one: number): boolean => renamed(one) !== one;
  for (const [node, site] of sortedEntries(machineSites.all(change.state)))
    if (site.links.some((link) => isChanged(link.id)))
      machineSites.put(change, node, { ...site, links: site.links.map((link) => ({ ...link, id: renamed(link.id) })) });
  for (const [key, origin] of sortedEntries(origins.all(change.state)))
    if (origin.links.some(isChanged))
      origins.put(change, key, { ...origin, links: [...new Set(origin.links.map(renamed))] });
}

export const sortedEntries = <T>(table: ReadonlyMap<string, T>): [string, T][] =>
  [...table].sort(([a], [b]) => (a < b ? -1 : 1));

/** A machine reports the LANs that it is on, and its firewall. */
export const reportSite = defineCommand({
  name: 'site.report',
  schema: Report,
  affectsPlacement: true,
  apply: (change, { links: reported, firewall, timeZone }) => {
    const { state, by, index } = change;
    if (!state.peers.has(by)) return refused('stale', 'the machine is not a member');
    const links = reported.map((link, i): Link => {
      const before = earlierLink(state, by, link);
      const router = link.router ?? before?.router;
      return { ...link, ...(router !== undefined && { router }), id: before?.id ?? index * SITE_LIMITS.links + i };
    });
    machineSites.put(change, by, { links, ...(firewall && { firewall }), ...(timeZone && { timeZone }) });
    for (const [i, link] of links.entries()) {
      const ids = [machineSites.get(state, by)?.links[i]?.id ?? link.id, ...knownIds(state, by, link)];
      replaceIds(change, ids, Math.min(...ids));
    }
    return OK;
  },
});

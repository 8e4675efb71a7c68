import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isLoopback } from '#model/endpoint.ts';
import { namedMachine } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import { isIngress, networkMode } from '#model/task-network.ts';
import { SITES_VERSION } from '#model/task-sites.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { TimeZoneFiles } from '#model/time-zone.ts';
import { configOf } from './records.ts';

// The machines at which a task answers outside clients. ../../sites/ writes these records, and its README explains them.

export const SITE_LIMITS = { links: 8, subnets: 8, neighbours: 16 } as const;

/** A LAN that a machine is attached to, as that machine sees it. */
export const LinkReport = Closed({
  subnets: Type.Array(Str(64), { minItems: 1, maxItems: SITE_LIMITS.subnets }),
  /** The MAC address of its default gateway. */
  router: Type.Optional(Str(17)),
  /** Members that it has reached there without a router. */
  neighbours: Type.Array(NodeIdSchema, { maxItems: SITE_LIMITS.neighbours }),
});
export type LinkReport = Static<typeof LinkReport>;

/** The administrator's rules in DOCKER-USER. */
export const Firewall = Closed({ digest: Str(32), hasIpv6Rules: Type.Optional(Type.Literal(true)) });
export type Firewall = Static<typeof Firewall>;

const MachineSite = Closed({
  /** Machines on one LAN have the same `id` for it. */
  links: Type.Array(Closed({ ...LinkReport.properties, id: Whole() }), { maxItems: SITE_LIMITS.links }),
  /** Absent: no rule keeps a client out. */
  firewall: Type.Optional(Firewall),
  /** The containers of what was deployed there get these on any machine. */
  timeZone: Type.Optional(TimeZoneFiles),
});
export type MachineSite = Static<typeof MachineSite>;

/** Where something was deployed. */
const Origin = Closed({
  node: NodeIdSchema,
  /** These two are of that machine, for a restore into another cluster. */
  name: Str(128),
  isPrivate: Type.Boolean(),
  /** The LANs that the machine was on. Empty until it has reported them. */
  links: Type.Array(Whole(), { maxItems: SITE_LIMITS.links }),
  /** Of what an earlier release deployed: the log index at which it got this record. */
  inheritedAt: Type.Optional(Whole()),
  /** A restore has imported it, and its tasks follow. */
  isAwaited: Type.Optional(Type.Literal(true)),
});
export type Origin = Static<typeof Origin>;

/** By node id. That of a removed machine stays while an origin names it. */
export const machineSites = defineRecord({ prefix: 'site-machine', schema: MachineSite });
/** By `stack:NAME`, `task:NAME` or `git:REPOSITORY`. */
export const origins = defineRecord({
  prefix: 'site-origin',
  schema: Origin,
  exportedSince: SITES_VERSION,
  restorable: true,
});

export const originKey = ({ stack, name }: Pick<TaskSpec, 'stack' | 'name'>): string =>
  stack === undefined ? `task:${name}` : `stack:${stack}`;

/** `site`: the machine is at another site. `firewall`: it lacks the origin's rules in DOCKER-USER. */
export type Exclusion = 'site' | 'firewall';

const isChosen = ({ peers }: ClusterState, { publishOn = [] }: TaskSpec, node: NodeId): boolean =>
  publishOn === 'all' || publishOn.includes(peers.get(node)?.name ?? '');

/** Why a machine does not publish a task. `origin` is given for a task that does not exist yet. */
export function exclusionOf(
  state: ClusterState,
  spec: TaskSpec,
  node: NodeId,
  origin = origins.get(state, originKey(spec)),
): Exclusion | undefined {
  if (origin === undefined || origin.node === node || isChosen(state, spec, node)) return undefined;
  if (machineSites.all(state).size === 0) return undefined;
  const peer = state.peers.get(node);
  // Naming the machine is a choice like `publishOn` here, because a limited token cannot use a machine's own network.
  const usesMachine = networkMode(spec) === 'host';
  if (usesMachine && [peer?.name, node].some((one) => one?.toLowerCase() === (namedMachine(spec) ?? '')))
    return undefined;
  const own = machineSites.get(state, node);
  // An upgrade closes nothing until both machines have reported.
  const isUnknown = own === undefined || origin.links.length === 0;
  if (isUnknown && peer !== undefined && peer.admittedAt < (origin.inheritedAt ?? 0)) return undefined;
  if (!own?.links.some(({ id }) => origin.links.includes(id))) return 'site';
  // Only the translated ports of containers pass DOCKER-USER.
  if (usesMachine || (spec.address === undefined && !spec.ports.some(isOutwardPort))) return undefined;
  const rules = machineSites.get(state, origin.node)?.firewall?.digest;
  return rules === undefined || rules === own.firewall?.digest ? undefined : 'firewall';
}

/** Whether others than the machine itself can reach it. */
export const isOutwardPort = ({ hostIp }: TaskSpec['ports'][number]): boolean => !isLoopback(hostIp ?? '');

/** Without the service network, a relay serves a container's ingress ports. Its clients would not pass the machine's DOCKER-USER. */
export const bypassesFirewall = (state: ClusterState, spec: TaskSpec, node: NodeId): boolean =>
  machineSites.get(state, node)?.firewall !== undefined &&
  configOf(state).range === undefined &&
  spec.runtime === 'docker' &&
  spec.ports.some(isIngress) &&
  !isChosen(state, spec, node);

/** A task's spec with only the ports and the address that a machine publishes. `unpublished`: the other ports. */
export function asPublishedOn(
  state: ClusterState,
  node: NodeId,
  spec: TaskSpec,
): { spec: TaskSpec; unpublished?: TaskSpec['ports'] } {
  const { address, ...rest } = spec;
  const { ports } = spec;
  if (ports.length === 0 && address === undefined) return { spec };
  if (exclusionOf(state, spec, node) !== undefined || bypassesFirewall(state, spec, node))
    return {
      spec: { ...rest, ports: ports.filter((port) => !isOutwardPort(port)) },
      unpublished: ports.filter(isOutwardPort),
    };
  if (spec.runtime !== 'docker' || !machineSites.get(state, node)?.firewall?.hasIpv6Rules) return { spec };
  // IPv6 clients of an ingress port are relayed too.
  const narrowed = ports.flatMap((port): TaskSpec['ports'] => {
    if (!isIngress(port)) return [port];
    return port.family === 'ipv6' ? [] : [{ ...port, family: 'ipv4' }];
  });
  return { spec: { ...spec, ports: narrowed } };
}

/** The members, by name, that publish a task. Undefined if all do. */
export function publishers(state: ClusterState, spec: TaskSpec): NodeId[] | undefined {
  if (origins.get(state, originKey(spec)) === undefined) return undefined;
  const members = [...state.peers.values()].filter(({ witness }) => !witness);
  const open = members.filter(
    ({ nodeId }) => exclusionOf(state, spec, nodeId) === undefined && !bypassesFirewall(state, spec, nodeId),
  );
  if (open.length === members.length) return undefined;
  return open.sort((a, b) => (a.name < b.name ? -1 : 1)).map(({ nodeId }) => nodeId);
}

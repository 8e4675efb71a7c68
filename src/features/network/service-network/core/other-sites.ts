import type { ClusterState } from '#core/state/types.ts';
import { parseConstraint } from '#model/constraint.ts';
import type { NodeId } from '#model/ids.ts';
import { isLocalClient, PRIVATE_IPV4_RANGES } from '#model/ip-address.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { GATEWAY_DNS_PORT } from '../model.ts';
import { isIpv6 } from './addresses.ts';
import type { Topology } from './links.ts';
import type { Chain } from './ruleset.ts';
import { machineSites, originKey, origins } from './sites.ts';

// A container may run at another site than the one where it was deployed. Under Docker, it would not have reached that site's LAN.

/** Where clouds serve a machine's credentials. */
const LINK_LOCAL = '169.254.0.0/16';

/** Whether the machine is known to be on none of the LANs where the task was deployed. */
export function isAway(state: ClusterState, spec: TaskSpec, node: NodeId): boolean {
  const origin = origins.get(state, originKey(spec));
  if (origin === undefined || origin.node === node || origin.links.length === 0) return false;
  return machineSites.get(state, node)?.links.every(({ id }) => !origin.links.includes(id)) ?? false;
}

/** Whether the owner has sent the task to this machine or its kind. */
const isInvited = (state: ClusterState, { mode, publishOn, constraints }: TaskSpec, node: NodeId): boolean =>
  mode === 'global' ||
  (Array.isArray(publishOn) && publishOn.includes(state.peers.get(node)?.name ?? '')) ||
  constraints
    .map(parseConstraint)
    .some((one) => one.ok && one.constraint.equal && ['name', 'id', 'label'].includes(one.constraint.subject));

/** The private subnets of `node` that the task's containers must not reach there. Undefined at its own site. */
export function closedSubnets(state: ClusterState, spec: TaskSpec, node: NodeId): string[] | undefined {
  if (!isAway(state, spec, node) || isInvited(state, spec, node)) return undefined;
  const subnets = machineSites.get(state, node)?.links.flatMap((link) => link.subnets) ?? [];
  return subnets.filter((subnet) => !isIpv6(subnet) && isLocalClient(subnet.split('/')[0]));
}

/** None unless a container of another site runs here. Public addresses stay open, also this machine's. */
export function otherSiteChains(
  { gateway }: Topology,
  local: readonly { readonly address: string; readonly closedSubnets?: readonly string[] }[],
): [string, Chain][] {
  const guests = local.filter(({ closedSubnets }) => closedSubnets !== undefined);
  if (guests.length === 0) return [];
  const from = `ct state new ip saddr { ${[...new Set(guests.map(({ address }) => address))].join(', ')} }`;
  const refuse = (subnet: string): string => `${from} ct original ip daddr ${subnet} goto refuse`;
  const forward = [...(guests[0]?.closedSubnets ?? []), LINK_LOCAL].map(refuse);
  const input = [
    `ip daddr ${gateway} meta l4proto { tcp, udp } th dport ${GATEWAY_DNS_PORT} accept`,
    ...PRIVATE_IPV4_RANGES.map(refuse),
  ];
  return Object.entries({ forward, input }).map(([hook, rules]) => [
    `other_site_${hook}`,
    { hook: `type filter hook ${hook} priority -20`, rules },
  ]);
}

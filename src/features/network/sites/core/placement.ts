import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { isIngress, networkMode } from '#model/task-network.ts';
import { publishOnLine } from '#model/task-sites.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  configOf,
  type Exclusion,
  exclusionOf,
  isOutwardPort,
  machines,
  originKey,
  origins,
} from '#features/network/service-network/core.ts';
import { hostOf } from './addresses.ts';

/** Every machine may have it, but lists it only while a container uses that bridge. */
const isDockerGateway = (address = ''): boolean => /^172\.(1[7-9]|2\d|3[01])\.0\.1$/.test(address);

/** Whether a replica opens a port on its own machine. Behind the relay that stands in for the service network, it opens a free one. */
export function opensOwnPorts(state: ClusterState, spec: TaskSpec): boolean {
  if (spec.address !== undefined || (spec.runtime === 'docker' && networkMode(spec) === 'host')) return true;
  const isRelayed = spec.runtime === 'process' || configOf(state).range === undefined;
  return spec.ports.some((port) => isOutwardPort(port) && (isRelayed || !isIngress(port)));
}

/** Continues a sentence about machines. */
export const describeExclusion = (why: Exclusion, origin: string, isOne = true): string =>
  why === 'site'
    ? `${isOne ? 'is' : 'are'} not on the LAN of ${origin}, where it was deployed`
    : `${isOne ? 'lacks' : 'lack'} the firewall rules that ${origin} has in DOCKER-USER`;

/** The host address of one of its ports that is another member's, and not this one's. */
function foreignAddress(state: ClusterState, { ports }: TaskSpec, node: NodeId): string | undefined {
  const { peers } = state;
  // Unlike a member's record, this follows every change of its address.
  const current = machines.get(state, node)?.address;
  return ports.filter(isOutwardPort).find(({ hostIp }) => {
    const owners = hostIp ? [...peers.values()].filter(({ addresses }) => addresses.map(hostOf).includes(hostIp)) : [];
    return owners.length === 1 && owners[0]?.nodeId !== node && hostIp !== current && !isDockerGateway(hostIp);
  })?.hostIp;
}

/** Why a replica must not run on a machine. */
export function whyBarred(state: ClusterState, spec: TaskSpec, node: NodeId): string | undefined {
  const address = foreignAddress(state, spec, node);
  if (address !== undefined) return `lacks the address ${address} of its port`;
  const origin = origins.get(state, originKey(spec));
  const why = origin && opensOwnPorts(state, spec) ? exclusionOf(state, spec, node, origin) : undefined;
  if (origin === undefined || why === undefined) return undefined;
  const line = publishOnLine(spec, [state.peers.get(node)?.name ?? node]);
  return `${describeExclusion(why, origin.name)}; to open its ports there, add ${line}`;
}

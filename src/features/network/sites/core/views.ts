import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { isIngress } from '#model/task-network.ts';
import { publishOnLine } from '#model/task-sites.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  bypassesFirewall,
  exclusionOf,
  isOutwardPort,
  machineSites,
  originKey,
  origins,
  publishers,
} from '#features/network/service-network/core.ts';
import { firstOrigin, needsOrigin } from './origins.ts';
import { describeExclusion, opensOwnPorts, whyBarred } from './placement.ts';

const hasOutwardPorts = (state: ClusterState, spec: TaskSpec): boolean =>
  spec.ports.some(isOutwardPort) || opensOwnPorts(state, spec);

/** The machines at which its ingress ports answer. Undefined if it has none, or all machines publish them. */
export const publishedOn = (state: ClusterState, spec: TaskSpec): string[] | undefined =>
  spec.ports.some(isIngress) ? publishers(state, spec)?.map((node) => peerName(state, node)) : undefined;

/** The tasks that no client would reach without this machine, wherever they would run. */
export const publishedOnlyBy = (state: ClusterState, node: NodeId, isAlive: (node: NodeId) => boolean): string[] =>
  [...state.tasks.values()]
    .filter((task) => isActive(task) && (task.spec.ports.some(isOutwardPort) || task.spec.domains))
    .flatMap(({ spec }) => {
      const machines = publishers(state, spec);
      return machines?.includes(node) && !machines.some((one) => one !== node && isAlive(one)) ? spec.name : [];
    })
    .sort();

/** Of the ports that `self` keeps closed, because its relay would lead past its own rules. */
export function relayWarnings(state: ClusterState, spec: TaskSpec, self: NodeId): string[] {
  const name = peerName(state, self);
  if (bypassesFirewall(state, spec, self))
    return [
      `${spec.name} does not answer on ${name}: without the service network, its ingress ports would bypass DOCKER-USER; use mode: host`,
    ];
  const isNarrowed = spec.runtime === 'docker' && spec.ports.some((port) => isIngress(port) && port.family !== 'ipv4');
  return isNarrowed && machineSites.get(state, self)?.firewall?.hasIpv6Rules
    ? [
        `${spec.name} does not answer over IPv6 on ${name}: its ingress ports would bypass DOCKER-USER of ip6tables; use mode: host`,
      ]
    : [];
}

/** Says where a task that `self` takes in will not answer, and why. */
export function siteWarnings(state: ClusterState, spec: TaskSpec, self: NodeId): string[] {
  const unknown = (spec.publishOn === 'all' ? [] : (spec.publishOn ?? []))
    .filter((name) => !state.peerNames.has(name))
    .map((name) => `publishOn of ${spec.name}: no machine is named ${name}; task-org node ls lists them`);
  const hasPorts = hasOutwardPorts(state, spec);
  if (machineSites.all(state).size === 0 || !needsOrigin(state, spec) || !(hasPorts || spec.domains)) return unknown;
  const origin = origins.get(state, originKey(spec)) ?? firstOrigin(state, spec, self);
  // Whoever has chosen machines knows of the others.
  if (origin === undefined || spec.publishOn !== undefined) return unknown;
  // One that has just joined reports its LAN in a moment.
  const members = [...state.peers.values()].filter(
    ({ nodeId, witness }) => !witness && machineSites.get(state, nodeId),
  );
  const excluded = Map.groupBy(members, ({ nodeId }) => exclusionOf(state, spec, nodeId, origin));
  return (['site', 'firewall'] as const).flatMap((why) => {
    const names = (excluded.get(why) ?? []).map(({ name }) => name).sort();
    if (names.length === 0) return [];
    const verb = opensOwnPorts(state, spec) ? 'neither runs nor answers' : 'is not published';
    const cause = describeExclusion(why, origin.name, names.length === 1);
    return `${spec.name} ${verb} on ${shortList(names, 5)}, which ${cause}; to publish it there, add ${publishOnLine(spec, names)}`;
  });
}

/** Of a replica that ran on a machine before that stopped publishing its task. */
export function misplacement(state: ClusterState, { spec, slots }: TaskRecord, slot: number) {
  const placed = slots[slot]?.state;
  const reason = placed?.kind === 'assigned' ? whyBarred(state, spec, placed.node) : undefined;
  if (reason === undefined) return undefined;
  return { kind: 'site', affects: [], cause: `it ${reason}`, remedy: `or move it: task-org migrate ${spec.name}` };
}

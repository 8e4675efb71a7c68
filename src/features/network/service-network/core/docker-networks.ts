import type { ClusterState } from '#core/state/types.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { isActive } from '#model/records.ts';
import type { NetworkAttachment } from '#model/task-spec.ts';
import { relayed, vipOf } from './records.ts';
import type { Ruleset } from './ruleset.ts';
import { asNetworkSees } from './withheld.ts';

// Tasks in Docker's own networks, and the relays that connect the two. README.md has the design.

/** A relay's interface on the service network. */
export const RELAY_DEVICE = 'cluster';

/** A task in a Docker network of this machine, or one of Docker's running containers there. */
export interface NetworkMember {
  /** Stays the same when its container is replaced. */
  readonly key: string;
  readonly network: string;
  readonly names: readonly string[];
  /** A task's VIP, or a container's address in the Docker network. Undefined while the container has none. */
  readonly target: string | undefined;
  readonly taskId?: TaskId;
}

export interface Relay {
  readonly network: string;
  /** What Docker's resolver answers with the relay's address. */
  readonly aliases: readonly string[];
  /** On the service network. */
  readonly addresses: readonly string[];
  readonly dnat: readonly string[];
  readonly snat: string;
}

/** No network of the cluster can have this name. */
export const dockerNetworkId = ({ name, dockerOn }: Pick<NetworkAttachment, 'name' | 'dockerOn'>): string =>
  `${name}@${dockerOn}`;

/** Docker's containers on all machines, at their addresses on the service network. `network`: a `dockerNetworkId`. */
export const dockerContainers = (state: ClusterState) =>
  [...relayed.all(state)].flatMap(([node, { endpoints }]) => {
    const dockerOn = state.peers.get(node as NodeId)?.name ?? node;
    return endpoints
      .filter(({ names }) => names.length > 0)
      .map(({ network: name, names, address }) => ({ network: dockerNetworkId({ name, dockerOn }), names, address }));
  });

/** A stopped task gives up its names, so that Docker's container of the same service can have them again. */
export function joinedTasks(state: ClusterState, node: NodeId): NetworkMember[] {
  const machine = state.peers.get(node)?.name;
  return [...state.tasks.values()].flatMap((task) => {
    const taskId = task.id;
    const spec = asNetworkSees(state, task.spec);
    const joined = spec.networks?.filter(({ dockerOn }) => dockerOn !== undefined && dockerOn === machine) ?? [];
    if (joined.length === 0 || !isActive(task)) return [];
    const own = spec.oneOff ? [] : [spec.name, ...(spec.service === undefined ? [] : [`${spec.name}-1`])];
    return joined.map(({ name: network, aliases }) => {
      const names = [...new Set([...own, ...aliases])];
      return { key: `task/${network}/${spec.name}`, network, names, target: vipOf(state, taskId), taskId };
    });
  });
}

/** One relay for each task, and one for all of Docker's containers in a network. */
export function planRelays(members: readonly (NetworkMember & { readonly address: string })[]): Relay[] {
  const toTasks = members.flatMap(({ taskId, network, names, target, address }) => {
    if (taskId === undefined) return [];
    const dnat = target ? [`iifname != "${RELAY_DEVICE}" fib daddr type local dnat to ${target}`] : [];
    return { network, aliases: names, addresses: [address], dnat, snat: `snat to ${address}` };
  });
  const containers = members.filter(({ taskId }) => taskId === undefined);
  const toContainers = [...Map.groupBy(containers, ({ network }) => network)].map(([network, all]) => ({
    network,
    aliases: [],
    addresses: all.map(({ address }) => address),
    dnat: all.flatMap(({ address, target }) =>
      target ? `iifname "${RELAY_DEVICE}" ip daddr ${address} dnat to ${target}` : [],
    ),
    snat: 'masquerade',
  }));
  return [...toContainers, ...toTasks];
}

/** The nftables table in a relay's network namespace. It forwards only what it has translated. */
export const relayRules = ({ dnat, snat }: Relay): Ruleset => ({
  chains: new Map([
    ['prerouting', { hook: 'type nat hook prerouting priority -110', rules: dnat }],
    ['postrouting', { hook: 'type nat hook postrouting priority 90', rules: [`ct status dnat ${snat}`] }],
    ['forward', { hook: 'type filter hook forward priority 0', rules: ['ct status dnat accept', 'drop'] }],
  ]),
  sets: new Map(),
});

import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { Closed, Labels, Whole } from '#model/record-schemas.ts';
import { type CompleteConfig, DEFAULT_DOMAIN, Machine, NetworkConfig, Relayed } from '../model.ts';
import { gatewayOf, subnetAt, vipAt } from './addresses.ts';

export const CONFIG_ID = 'cluster';
/** Holds the range while it is one that the product chose, and may choose again. */
export const AUTOMATIC_ID = 'automatic';
/** Holds the transport once it was set with `network.configure`. Since records version 15. */
export const CHOSEN_ID = 'chosen';
export const configs = defineRecord({ prefix: 'network-config', schema: NetworkConfig });
/** By node id. */
export const machines = defineRecord({ prefix: 'network-machine', schema: Machine });
/** By node id. */
export const relayed = defineRecord({ prefix: 'network-relayed', schema: Relayed });
/** By task id. */
export const vips = defineRecord({ prefix: 'network-vip', schema: Closed({ index: Whole() }) });
/** Networks made by `network create`, by name. Others exist for as long as a task names them. */
export const networks = defineRecord({
  prefix: 'network',
  schema: Closed({ labels: Labels }),
  exportedSince: 8,
});

export const configOf = (state: ClusterState): NetworkConfig => configs.get(state, CONFIG_ID) ?? {};
export const domainOf = (state: ClusterState): string => configOf(state).domain ?? DEFAULT_DOMAIN;

export const isRangeAutomatic = (state: ClusterState): boolean => configs.get(state, AUTOMATIC_ID) !== undefined;

export function completeConfig(state: ClusterState): CompleteConfig | undefined {
  const { range, transport, port } = configOf(state);
  return range && transport && port ? { range, transport, port } : undefined;
}

/** Undefined for a machine that is not on the service network. */
export function subnetOf(state: ClusterState, node: NodeId): { subnet: string; gateway: string } | undefined {
  const { range } = configOf(state);
  const machine = machines.get(state, node);
  if (range === undefined || machine === undefined) return undefined;
  const subnet = subnetAt(range, machine.index);
  return { subnet, gateway: gatewayOf(subnet) };
}

/** Undefined for processes, for the networks `host` and `none`, and in a cluster without a service network. */
export function vipOf(state: ClusterState, task: TaskId): string | undefined {
  const { range } = configOf(state);
  const vip = vips.get(state, task);
  return range === undefined || vip === undefined ? undefined : vipAt(range, vip.index);
}

import type { ClusterState } from '../../../core/state/types.ts';
import type { NodeId } from '../../../model/ids.ts';
import { chainStatus } from '../../chains/core.ts';
import type { Service, ServiceReplica } from '../../network/core.ts';
import { hasTasks, type Strategy, sorted, strategies } from '../model/records.ts';
import { machinePort } from './instance-controller.ts';
import { configurationOf, instanceOf } from './mapping.ts';

// Where the stable port of each serving strategy leads. Every peer works this out from its own records and facts.

/** A port of a machine, or this machine's entry to a chain. */
export type Target = { readonly node: NodeId; readonly port: number } | { readonly chain: string };

export interface StableName extends Pick<Strategy, 'name' | 'port' | 'protocol'> {
  /** These get new requests. */
  readonly ready: readonly Target[];
  /** These may finish the requests that they have. */
  readonly draining: readonly Target[];
}

export const hasStableNames = (state: ClusterState): boolean =>
  [...strategies.all(state).values()].some((strategy) => strategy.state === 'serving');

export function stableNames(ctx: Parameters<typeof chainStatus>[0], services: readonly Service[]): StableName[] {
  const { state } = ctx;
  const serving = sorted(strategies.all(state)).filter((strategy) => strategy.state === 'serving');
  if (serving.length === 0) return [];
  const byName = new Map(services.map((service) => [service.spec.name, service]));
  const targetsOf = (instance: string): { target: Target; isReady: boolean }[] => {
    const { chain, endpoint, entities } = configurationOf(state, instance);
    if (chain !== null) return [{ target: { chain: instance }, isReady: chainStatus(ctx, instance).ready }];
    const service = byName.get(entities.find(({ name }) => name === endpoint?.entity)?.spec.name ?? '');
    if (service === undefined || endpoint === null) return [];
    return service.replicas.flatMap((replica: ServiceReplica) => {
      const port = machinePort(service.spec, replica.ports, endpoint.port);
      if (port === undefined || !ctx.isAlive(replica.node)) return [];
      return { target: { node: replica.node, port }, isReady: service.ready.includes(replica) };
    });
  };
  return serving.map(({ name, port, protocol, alternatives, active }) => {
    const ready: Target[] = [];
    const draining: Target[] = [];
    for (const { instance } of alternatives.filter((one) => hasTasks(instanceOf(state, one.instance)))) {
      const serves = instance === active && instanceOf(state, instance).state === 'serving';
      for (const { target, isReady } of targetsOf(instance)) (serves && isReady ? ready : draining).push(target);
    }
    return { name, port, protocol, ready, draining };
  });
}

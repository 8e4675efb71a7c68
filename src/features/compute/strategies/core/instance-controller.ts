import { fencedWithinMs } from '#core/lease/terms.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import type { Command, CommandMeta } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { machines } from '#features/network/service-network/core.ts';
import { formatEndpoint } from '#model/endpoint.ts';
import { type Instance, instances, isUp, type Reference, waitsFor } from '../model/records.ts';
import { referenceKey } from '../model/template.ts';
import { readyReplicas } from './health.ts';
import { bindValues, windDown } from './instance-commands.ts';
import { configurationOf } from './mapping.ts';
import { slotPorts, targetOf } from './replica-addresses.ts';
import type { Timers } from './timers.ts';

// What the master does for every instance: it resolves references while the instance is deployed, and carries out its undeployment.

/** A last backup gets this long beyond the stop grace, as in `compose down`. */
const LAST_BACKUP_MS = 150_000;

export function machineAddress({ state, facts }: ClusterView, node: NodeId): string | undefined {
  const all = (facts.get(node)?.addresses ?? []).flatMap((address) => /^\/ip[46]\/([^/]+)/.exec(address)?.[1] ?? []);
  return machines.get(state, node)?.address ?? all.find((ip) => !ip.startsWith('127.') && ip !== '::1') ?? all[0];
}

/** The port of its machine on which a replica answers. A container on the host's network publishes none. */
export const machinePort = (
  spec: Pick<TaskSpec, 'ports'>,
  bound: readonly TaskSpec['ports'][number][],
  port: number,
): number | undefined =>
  spec.ports.length === 0 ? port : bound.find((one) => one.container === port && one.protocol === 'tcp')?.host;

/** An address stays the same for as long as that replica is ready. */
function resolve(clusterView: ClusterView, { instance, entity, port }: Reference, before: string | undefined) {
  if (port === null) {
    const { outputs = {} } = instances.get(clusterView.state, instance) ?? {};
    return Object.hasOwn(outputs, entity) ? outputs[entity] : undefined;
  }
  const target = targetOf(clusterView.state, { instance, entity, port });
  if (target === undefined) return undefined;
  const addresses = readyReplicas(clusterView, target).flatMap(({ node, fact }) => {
    const [host, bound] = [machineAddress(clusterView, node), machinePort(target.spec, fact.ports, port)];
    return host && bound ? formatEndpoint({ host, port: bound }) : [];
  });
  return addresses.find((address) => address === before) ?? addresses[0];
}

function changedValues(clusterView: ClusterView, instance: Instance): Record<string, string> {
  const references = configurationOf(clusterView.state, instance.name).entities.flatMap((entity) => entity.references);
  const changed: Record<string, string> = {};
  for (const reference of references) {
    const key = referenceKey(reference);
    const value = reference.replicas
      ? slotPorts(clusterView.state, { ...instance, values: { ...instance.values, ...changed } }, reference)
      : resolve(clusterView, reference, instance.values[key]);
    if (value !== undefined && value !== instance.values[key]) changed[key] = value;
  }
  return changed;
}

const hasReplicas = (clusterView: ClusterView, { id }: TaskRecord): boolean =>
  [...clusterView.facts].some(
    ([node, { copies: replicas }]) =>
      replicas.some(({ taskId, state }) => taskId === id && state !== 'finished' && state !== 'failed') &&
      clusterView.condition(node).kind !== 'lost',
  );

/** The tasks to stop next, dependents first; none when all can be removed; undefined while there is something to wait for. */
function nextToStop(clusterView: ClusterView, instance: Instance, timers: Timers): string[] | undefined {
  const { state } = clusterView;
  const { entities, chain } = configurationOf(state, instance.name);
  const tasks = chain ? [] : stackTasks(state, instance.name);
  const isStopping = (task: TaskRecord): boolean =>
    task.desired === 'stopped' &&
    hasReplicas(clusterView, task) &&
    !timers.passed(`stopping ${task.id}`, task.spec.stopGraceMs + LAST_BACKUP_MS);
  if (!timers.passed('drain', instance.drainMs) || tasks.filter(isStopping).length > 0) return undefined;
  const running = tasks.filter(({ desired }) => desired === 'running').map(({ spec }) => spec);
  const entityOf = ({ name }: TaskSpec) => entities.find(({ spec }) => spec.name === name);
  const needs = (spec: TaskSpec, other: TaskSpec): boolean =>
    spec.group === other.name ||
    spec.dependsOn?.some(({ task }) => task === other.name) === true ||
    waitsFor(entityOf(spec)?.references ?? [], instance.name, entityOf(other)?.name ?? '');
  const free = running.filter((spec) => !running.some((other) => needs(other, spec)));
  if (running.length > 0) return (free.length > 0 ? free : running).map(({ name }) => name);
  // A task of the same name would not wait for the lease of a removed one, so it must have run out by now.
  const isUnconfirmed = (task: TaskRecord): boolean =>
    isExclusive(task.spec) &&
    task.slots.some((slot) => {
      const holder = lastHolder(task, slot);
      if (holder !== undefined) return clusterView.condition(holder).kind !== 'ok';
      return slot.generation.g > 0 && [...state.peers.keys()].some((node) => clusterView.condition(node).kind !== 'ok');
    });
  const fenceMs = tasks.filter(isUnconfirmed).map(({ spec }) => spec.stopGraceMs + fencedWithinMs(state));
  return timers.passed('fence', Math.max(0, ...fenceMs)) ? [] : undefined;
}

export function instanceStep(
  clusterView: ClusterView,
  instance: Instance,
  timers: Timers,
  meta: CommandMeta,
): Command[] {
  const { name, deployment } = instance;
  if (isUp(instance)) {
    const values = changedValues(clusterView, instance);
    return Object.keys(values).length === 0 ? [] : [bindValues.create(meta, { name, deployment, values })];
  }
  const stop = instance.state === 'undeploying' ? nextToStop(clusterView, instance, timers) : undefined;
  return stop === undefined ? [] : [windDown.create(meta, { name, deployment, stop })];
}

import { isOnEveryMachine, networkMode, networksOf } from './task-network.ts';
import { isAddedOwner } from './task-mounts.ts';
import type { TaskSpec } from './task-spec.ts';

// A task that was restored in a rehearsal, or beside its original cluster, keeps its real spec. A `withheld` record marks it, and
// each machine derives the isolated spec, so no update undoes the isolation and a take-over needs no new spec.

/** The first records version whose peers honour the mark. */
export const ISOLATION_VERSION = 15;

/** The key of the mark. It covers a whole stack, so also its later services and one-off containers. */
export const isolationId = ({ stack, name }: Partial<Pick<TaskSpec, 'stack' | 'name'>>): string =>
  stack === undefined ? `task:${name}` : `stack:${stack}`;

/** A process has its machine's network. One that only holds the volumes of a group does nothing with it. */
export const canBeIsolated = (spec: TaskSpec): boolean => spec.runtime === 'docker' || isAddedOwner(spec);

/** It has no way out, shares networks only with other isolated tasks, and its ports answer on loopback. */
export function withIsolatedNetworking(real: TaskSpec): TaskSpec {
  const { address: _address, ...spec } = real;
  if (spec.runtime !== 'docker' || networkMode(spec) === 'none') return spec;
  const networks = networksOf(networkMode(spec) === 'host' ? {} : spec).map(({ dockerOn: _on, lan: _lan, ...one }) => ({
    ...one,
    name: `isolated.${one.name}`,
    internal: true as const,
  }));
  const ports = spec.ports.map((port) => ({
    container: port.container,
    host: port.host,
    protocol: port.protocol,
    hostIp: '127.0.0.1',
    ...(isOnEveryMachine(port) && { everyMachine: true as const }),
  }));
  return { ...spec, networks, ports };
}

import { portOwners } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { exposedPorts } from '#model/task-container.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type TestStackPort, testStacks } from '../model.ts';

// The ports at which the owner reaches a test stack. They are in its record and not in its specs, so no machine publishes them.

/** Below the kernel's range for outgoing connections. */
const PORT_RANGE = { first: 28_000, count: 1000 } as const;
const PROXY_PORT_LABEL = /^traefik\.http\.services\.[^.]+\.loadbalancer\.server\.port$/;
const CADDY_UPSTREAM = /\{\{\s*upstreams\s+(?:\w+\s+)?(\d+)/;

/** Without `host` it gets a free number, and without `hostIp` it answers on loopback. */
export type WantedPort = Pick<TestStackPort, 'container' | 'isProxied'> &
  Partial<Pick<TestStackPort, 'host' | 'hostIp'>>;

/** The ports that proxies which read labels connect to. */
function proxiedPorts(spec: TaskSpec): number[] {
  const labels = Object.entries(spec.labels);
  const named = labels.flatMap(([name, value]) =>
    PROXY_PORT_LABEL.test(name) ? value : name.startsWith('caddy') ? (CADDY_UPSTREAM.exec(value)?.[1] ?? []) : [],
  );
  const mayBeServed = networkMode(spec) === 'host' || labels.some(([name]) => /^(traefik|caddy)\b/.test(name));
  const exposed = mayBeServed ? exposedPorts(spec).filter((port) => port.endsWith('/tcp')) : [];
  return (named.length > 0 ? named : exposed.slice(0, 1)).map((text) => Number.parseInt(text, 10));
}

/** The ports that were `asked` for, and the other TCP ports of the real service's container that clients use. */
export function wantedPorts(spec: TaskSpec, asked: readonly Omit<WantedPort, 'isProxied'>[]): WantedPort[] {
  const proxied = [...(spec.domains ?? []).map(({ port }) => port), ...proxiedPorts(spec)];
  const published = spec.ports.flatMap(({ protocol, container }) => (protocol === 'tcp' ? container : []));
  const others = [...new Set([...published, ...proxied])]
    .filter((container) => container >= 1 && container <= 65_535 && !asked.some((one) => one.container === container))
    .map((container) => ({ container }));
  return [...asked, ...others].map((port) => ({ ...port, isProxied: proxied.includes(port.container) }));
}

/** Whether no task, feature or test stack has this port on any machine. */
export const isUnused = (state: ClusterState, port: number): boolean =>
  portOwners(state, port).length === 0 &&
  !state.tasks.values().some(({ spec }) => spec.ports.some(({ host }) => host === port)) &&
  !testStacks
    .all(state)
    .values()
    .some(({ ports = [] }) => ports.some(({ host }) => host === port));

/** The unused ports of the range. They begin at `offset`, so that a browser rarely sees one twice. */
export function* unusedPorts(state: ClusterState, offset: number): Generator<number, undefined> {
  const { first, count } = PORT_RANGE;
  for (let i = 0; i < count; i++) {
    const port = first + ((offset + i) % count);
    if (isUnused(state, port)) yield port;
  }
}

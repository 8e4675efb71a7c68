import { portOwners } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { exposedPorts } from '#model/task-container.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// The ports at which the owner reaches a copy. Each is no more public than the real service.

/** Below the kernel's range for outgoing connections. */
const PORT_RANGE = { first: 28_000, count: 1000 } as const;
const PROXY_PORT_LABEL = /^traefik\.http\.services\.[^.]+\.loadbalancer\.server\.port$/;
const CADDY_UPSTREAM = /\{\{\s*upstreams\s+(?:\w+\s+)?(\d+)/;

export interface WantedPort {
  readonly container: number;
  /** It answers only at the machines' loopback address. */
  readonly isLocal: boolean;
}

/** The ports that proxies connect to. A proxy may ask for a password that the copy would lack, so they are local. */
function proxiedPorts(spec: TaskSpec): number[] {
  const labels = Object.entries(spec.labels);
  const named = labels.flatMap(([name, value]) =>
    PROXY_PORT_LABEL.test(name) ? value : name.startsWith('caddy') ? (CADDY_UPSTREAM.exec(value)?.[1] ?? []) : [],
  );
  const mayBeServed = networkMode(spec) === 'host' || labels.some(([name]) => /^(traefik|caddy)\b/.test(name));
  const exposed = mayBeServed ? exposedPorts(spec).filter((port) => port.endsWith('/tcp')) : [];
  return (named.length > 0 ? named : exposed.slice(0, 1)).map((text) => Number.parseInt(text, 10));
}

/** The TCP ports of the real service's container that clients use, and those that were `asked` for. */
export function wantedPorts(spec: TaskSpec, asked: readonly number[]): WantedPort[] {
  const all: WantedPort[] = [
    ...asked.map((container) => ({ container, isLocal: false })),
    ...spec.ports
      .filter(({ protocol }) => protocol === 'tcp')
      .map(({ container, hostIp }) => ({ container, isLocal: hostIp !== undefined })),
    ...(spec.domains ?? []).map(({ port, directives }) => ({ container: port, isLocal: directives !== undefined })),
    ...proxiedPorts(spec).map((container) => ({ container, isLocal: true })),
  ];
  return all.filter(
    ({ container }, i) =>
      container >= 1 && container <= 65_535 && all.findIndex((other) => other.container === container) === i,
  );
}

/** The ports of the range that no task or feature has. They begin at `offset`, so that a browser rarely sees one twice. */
export function unusedPorts(state: ClusterState, offset: number): number[] {
  const { first, count } = PORT_RANGE;
  const used = new Set([...state.tasks.values()].flatMap(({ spec }) => spec.ports.map(({ host }) => host)));
  return Array.from({ length: count }, (_, i) => first + ((offset + i) % count)).filter(
    (port) => !used.has(port) && portOwners(state, port).length === 0,
  );
}

/** Every machine relays such a port from its own address, so the copy needs no way out to answer. */
export const relayedPort = ({ container, isLocal }: WantedPort, host: number): TaskSpec['ports'][number] => ({
  ...{ container, host, protocol: 'tcp' },
  hostIp: isLocal ? '127.0.0.1' : '0.0.0.0',
  everyMachine: true,
});

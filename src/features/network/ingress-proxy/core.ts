import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isIngress } from '#model/task-network.ts';
import type { TaskEntry } from '#features/network/dns/core.ts';
import type { ProxyRoute } from './model.ts';

/** One route for each TCP ingress port of `tasks`, listening on `host`. Of two tasks with one port, the first has it. */
export function proxyRoutes(tasks: readonly TaskEntry[], host: string): ProxyRoute[] {
  const routes = new Map<number, ProxyRoute>();
  for (const task of tasks) {
    for (const ingress of task.ingress) {
      if (ingress.protocol !== 'tcp' || ingress.family === 'ipv6' || routes.has(ingress.host)) continue;
      const endpoints = (healthy: boolean): ProxyRoute['backends'] =>
        task.replicas.flatMap((replica) => {
          const [address] = replica.machine.addresses;
          const port = replica.ports.find((p) => p.protocol === 'tcp' && p.container === ingress.container)?.host;
          // A replica on the ingress port itself could be another peer's proxy: a loop.
          return replica.healthy === healthy && address && port && port !== ingress.host
            ? [{ host: address, port }]
            : [];
        });
      const listen = { host, port: ingress.host };
      routes.set(ingress.host, { task: task.name, listen, backends: endpoints(true), draining: endpoints(false) });
    }
  }
  return [...routes.values()];
}

/** The proxy has the ingress ports, so a replica behind it listens on free ones. */
export function withFreePorts(replica: DesiredReplica): DesiredReplica {
  const { spec } = replica;
  const ports = spec.ports.filter((port) => !isIngress(port));
  if (ports.length === spec.ports.length) return replica;
  const rewritten = spec.ports.flatMap((port) => {
    if (!isIngress(port)) return port;
    const { container, protocol, family } = port;
    if (ports.some((other) => other.container === container && other.protocol === protocol)) return [];
    ports.push(port);
    return { container, protocol, host: 0, ...(family && { family }) };
  });
  return { ...replica, spec: { ...spec, ports: rewritten } };
}

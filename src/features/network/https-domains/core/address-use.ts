import type { ClusterState } from '#core/state/types.ts';
import { isLoopback } from '#model/endpoint.ts';
import { isIngress } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { machines } from '#features/network/service-network/core.ts';
import type { AddressReport } from '#features/network/service-network/model.ts';
import { namesOf, wantedAddress } from '../model.ts';
import type { AddressView } from '../schemas.ts';

// These functions say what the cluster's floating address serves, and whether an address can become it.

type Port = TaskSpec['ports'][number];

export function addressUse(state: ClusterState): Omit<AddressView, 'node' | 'problem'> {
  const address = wantedAddress(state) ?? null;
  const specs = Array.from(state.tasks.values(), ({ spec }) => spec).sort((a, b) => (a.name < b.name ? -1 : 1));
  const list = (matches: (port: Port, spec: TaskSpec) => boolean): AddressView['ports'] =>
    specs.flatMap((spec) =>
      spec.ports
        .filter((port) => port.host !== 0 && matches(port, spec))
        .map(({ host, protocol }) => ({ task: spec.name, port: `${host}/${protocol}` })),
    );
  const hasOwnAddress = (port: Port, spec: TaskSpec): boolean => spec.address !== undefined && !port.hostIp;
  const domains = namesOf(state);
  const hasClients = domains.length + list((port, spec) => isIngress(port) && !hasOwnAddress(port, spec)).length > 0;
  // Peers that listen only on loopback are not on the service network, and cannot hold an address.
  const canFailOver = machines.all(state).size > 1;
  return {
    address,
    domains,
    ports: list(isIngress),
    unserved: list((port, spec) => !isIngress(port) && !hasOwnAddress(port, spec) && !isLoopback(port.hostIp ?? '')),
    isRecommended: address === null && hasClients && canFailOver,
  };
}

/** Says why a machine cannot take the address. */
export function objectionOf(machine: string, report: AddressReport | undefined): string {
  if (report === undefined) return `${machine} does not answer`;
  if (report.kind === 'unable') return `${machine} cannot hold it: ${report.reason}`;
  if (report.kind === 'taken') return `it is in use on the LAN, by the host ${report.by}`;
  if (report.kind === 'elsewhere') return `it is outside the subnets of ${machine}`;
  return report.kind === 'free' ? `${machine} has not taken it yet` : `it belongs to the machine ${machine}`;
}

/** Returns why the address is refused. One machine that can take it is enough, unless another machine finds it in use. */
export function lanRefusal(reports: ReadonlyMap<string, AddressReport | undefined>): string | undefined {
  const all = [...reports].sort(([a], [b]) => (a < b ? -1 : 1));
  const find = (...kinds: AddressReport['kind'][]) => all.find(([, report]) => report && kinds.includes(report.kind));
  const conflict = find('own', 'held') ?? find('taken');
  if (conflict) return objectionOf(...conflict);
  if (find('free')) return undefined;
  if (all.every(([, report]) => report?.kind === 'elsewhere')) return "it is outside every machine's subnets";
  return all.map((one) => objectionOf(...one)).join('; ');
}

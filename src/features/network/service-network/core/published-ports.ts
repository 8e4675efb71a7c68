import { isIngress, isOnLan } from '#model/task-network.ts';
import { contains } from './addresses.ts';
import { addressesOf, type Service } from './directory.ts';
import type { Topology } from './links.ts';
import { balance, type Ruleset } from './ruleset.ts';

// Translates ingress ports and floating addresses to replicas.

export interface PortsInput {
  readonly topology: Topology;
  readonly services: readonly Service[];
  /** Ingress ports that this machine has reserved, as `8080/tcp`. */
  readonly ingress: ReadonlySet<string>;
  /** Floating addresses that this machine has taken, with their devices once those are known. */
  readonly floating: ReadonlyMap<string, string | undefined>;
}

export const portKey = (port: { host: number; protocol: string }): string => `${port.host}/${port.protocol}`;

export function addPublishedPorts(
  { chains, sets }: Ruleset,
  { services, topology, ingress, floating }: PortsInput,
): void {
  const elements = new Set<string>();
  const floatingRules: string[] = [];
  // The cluster's address is that of a managed task. It serves a port even where another program has it on this machine.
  const clusterAddress = services.find(({ spec }) => spec.managed && floating.has(spec.address ?? ''))?.spec.address;
  for (const { spec, vip, targets: replicas } of services) {
    if (vip === undefined || (spec.ports.length === 0 && spec.address === undefined)) continue;
    const all = addressesOf(replicas);
    const local = all.filter((address) => contains(topology.subnet, address));
    // A local replica is nearest. Without any replica, the VIP refuses the connection.
    const targets = [local, all].find((list) => list.length > 0) ?? [vip];
    const isClaimed = spec.address !== undefined && floating.has(spec.address);
    if (isClaimed && isOnLan(spec)) floatingRules.push(`ip daddr ${spec.address} dnat to ${local[0] ?? vip}`);
    for (const port of spec.ports.filter(({ family }) => family !== 'ipv6')) {
      const { protocol, host, container } = port;
      if (isClaimed && !isOnLan(spec) && port.hostIp === undefined)
        floatingRules.push(
          `ip daddr ${spec.address} ${protocol} dport ${host || container} dnat to ${local[0] ?? vip}:${container}`,
        );
      if (!isIngress(port)) continue;
      const chain = `port_${protocol}_${host}`;
      const rules = balance(targets.map((address) => `${address}:${container}`));
      chains.set(chain, { rules: rules.map((rule) => `meta l4proto ${protocol} ${rule}`) });
      if (ingress.has(portKey(port))) elements.add(`${protocol} . ${host} : goto ${chain}`);
      if (clusterAddress) floatingRules.push(`ip daddr ${clusterAddress} ${protocol} dport ${host} goto ${chain}`);
    }
  }
  chains.set('floating', { rules: floatingRules });
  sets.set('ports', { type: 'inet_proto . inet_service : verdict', elements });
}

import { isIngress, isProbedByPeer } from '#model/task-network.ts';
import { contains } from './addresses.ts';
import type { Service } from './directory.ts';
import type { Topology } from './links.ts';
import type { Chain } from './ruleset.ts';

// No replica with a host port is placed on a machine that does not publish it. One may already run there, after an upgrade or a new
// firewall rule, and the engine then has its port open.

/** None unless such a replica runs here. */
export function unpublishedChains(
  { range, subnet }: Topology,
  services: readonly (readonly [Service, readonly string[]])[],
): [string, Chain][] {
  const [forward, output]: [Set<string>, Set<string>] = [new Set(), new Set()];
  for (const [{ spec, unpublished = [] }, addresses] of services)
    for (const { protocol, container } of unpublished.filter((port) => !isIngress(port)))
      for (const address of addresses.filter((one) => contains(subnet, one))) {
        const match = `ip daddr ${address} ${protocol} dport ${container}`;
        forward.add(`ct status dnat ip saddr != ${range} ${match} goto refuse`);
        // The engine's proxy for IPv6 clients connects from the machine, as do these three.
        const isUsedHere =
          isProbedByPeer(spec) || spec.domains || spec.ports.some((one) => one.container === container);
        if (!isUsedHere) output.add(`${match} goto refuse`);
      }
  if (forward.size === 0) return [];
  return Object.entries({ forward: [...forward], output: ['ct status dnat accept', ...output] }).map(
    ([hook, rules]) => [`unpublished_${hook}`, { hook: `type filter hook ${hook} priority -20`, rules }],
  );
}

import { isProbedByPeer, networkMode } from '#model/task-network.ts';
import { addressAt, gatewayOf, subnetAt } from './addresses.ts';
import type { Service } from './directory.ts';
import type { Topology } from './links.ts';
import type { Chain } from './ruleset.ts';

// Refuses new connections to a stack that an update or an adoption has closed, unless they come from that stack, and those of its offline
// tasks to other stacks. The sender's machine knows a client before it starts, and the receiver's has applied the entry that closed the
// stack, so both have these rules.

type Addresses = readonly (readonly [Service, readonly string[]])[];

const setOf = (services: Addresses, more: readonly string[] = []): string | undefined => {
  const all = [...new Set([...services.flatMap(([, addresses]) => addresses), ...more])];
  return all.length === 0 ? undefined : `{ ${all.join(', ')} }`;
};

const refusal = (to: string | undefined, from: string | undefined): string[] =>
  to === undefined || from === undefined ? [] : [`ct state new ip daddr ${to} ${from}goto refuse`];

/** None while no stack is closed. */
export function closingChains({ range, others }: Topology, services: Addresses): [string, Chain][] {
  const closed = Map.groupBy(
    services.filter(([{ isClosed }]) => isClosed),
    ([{ spec }]) => spec.stack,
  );
  const [forward, output]: [string[], string[]] = [[], []];
  const subnets = others.map(({ index }) => subnetAt(range, index));
  for (const [stack, own] of closed) {
    // A service on its machine's network connects from the machine's addresses. A group's idle owner is no service.
    const admitsMachines = own.some(([{ spec }]) => spec.service !== undefined && networkMode(spec) === 'host');
    const gateways = admitsMachines ? [] : subnets.map(gatewayOf);
    // A subnet's first address stands for public clients.
    const publicClients = subnets.map((subnet) => addressAt(subnet, 0));
    const outsiders = setOf(
      services.filter(([{ spec }]) => spec.stack !== stack),
      [...gateways, ...publicClients],
    );
    forward.push(...refusal(setOf(own), `ip saddr != ${range} `));
    forward.push(...refusal(setOf(own), outsiders && `ip saddr ${outsiders} `));
    const offline = setOf(own.filter(([{ isOffline }]) => isOffline));
    forward.push(...refusal(outsiders, offline && `ip saddr ${offline} `));
    if (admitsMachines) continue;
    output.push(...refusal(setOf(own), 'ct status dnat '));
    // The engine's proxy for a host port connects directly, and so does the peer for a health check.
    output.push(...refusal(setOf(own.filter(([{ spec }]) => !isProbedByPeer(spec))), ''));
  }
  return Object.entries({ forward, output })
    .filter(([, rules]) => rules.length > 0)
    .map(([hook, rules]) => [`closed_${hook}`, { hook: `type filter hook ${hook} priority -20`, rules }]);
}

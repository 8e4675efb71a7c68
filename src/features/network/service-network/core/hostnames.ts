import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { deleteTableScript } from './ruleset.ts';

// The engine's resolver answers for every host name and container name on the shared bridge. README.md says how it is kept from doing so.

const ENGINE_RESOLVER = '127.0.0.11';
const TABLE = 'taskorg_dns';

/** The host names and container names that these tasks give the engine. Each is also listed in lower case, because links match exactly. */
export function hostnamesOf(tasks: Iterable<{ readonly spec: TaskSpec }>): string[] {
  const names = new Set<string>();
  for (const { spec } of tasks)
    for (const name of [spec.hostname, spec.containerName])
      if (name !== undefined && networkMode(spec) === 'bridge') names.add(name).add(name.toLowerCase());
  return [...names];
}

/** Whether the engine passes all of `hostnames` on for a container with these links. */
export function linksCover(links: readonly string[], hostnames: readonly string[]): boolean {
  const aliases = new Set(links.map((link) => link.slice(link.indexOf(':') + 1)));
  return hostnames.every((name) => aliases.has(name));
}

// Rules for a container's network namespace. `GUARD_SCRIPT` starts afresh, so the pair may be applied again.

/** Keeps the container's loopback addresses closed to its neighbours, which `route_localnet` would let in. */
export const GUARD_SCRIPT = `${deleteTableScript(TABLE)}
table ip ${TABLE} {
  chain prerouting {
    type filter hook prerouting priority -300;
    iifname != "lo" ip daddr 127.0.0.0/8 drop
    iifname != "lo" ip saddr 127.0.0.0/8 drop
  }
}`;

/** Sends what is meant for the engine's resolver to ours. Queries have a loopback source, so it needs `route_localnet`. */
export const bypassScript = (gateway: string): string => `table ip ${TABLE} {
  chain output {
    type nat hook output priority -110;
    ip daddr ${ENGINE_RESOLVER} udp dport 53 dnat to ${gateway}
    ip daddr ${ENGINE_RESOLVER} tcp dport 53 dnat to ${gateway}
  }
  chain postrouting {
    type nat hook postrouting priority 90;
    ip saddr 127.0.0.0/8 ip daddr ${gateway} masquerade
  }
}`;

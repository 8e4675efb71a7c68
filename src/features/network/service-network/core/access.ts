import { networksOf } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { CHECKED_MARK, guardedTunnel } from './bridge-ports.ts';
import { MARK_ENCAPSULATED } from './client-addresses.ts';
import type { Topology } from './links.ts';
import type { Chain } from './ruleset.ts';

// Closes the ways into the service network that Docker's networks do not have.

/** `local`: this machine's containers. `foreign`: matches for what another program routes inside the range. */
export function accessChains(
  topology: Topology,
  local: readonly { readonly spec: TaskSpec; readonly address: string }[],
  foreign: readonly string[],
): Record<string, Chain> {
  const { range, subnet, gateway, names } = topology;
  const unmasqueraded = local.flatMap(({ spec, address }) =>
    networksOf(spec).some(({ masquerade }) => masquerade === false) ? address : [],
  );
  const waysOut = unmasqueraded.length === 0 ? [] : [`ip daddr != ${range}`, ...foreign];
  return {
    access_prerouting: {
      hook: 'type filter hook prerouting priority -360',
      rules: [`iifname "${names.bridge}" ip saddr != ${subnet} drop`],
    },
    access_forward: {
      hook: 'type filter hook forward priority -20',
      rules: [
        // Docker translates a loopback port for whoever addresses a packet to it.
        `ip daddr ${subnet} ct original ip daddr 127.0.0.0/8 drop`,
        ...waysOut.map((out) => `ct state new ip saddr { ${unmasqueraded.join(', ')} } ${out} goto refuse`),
      ],
    },
    // A published port was translated from an address outside the range, or from the gateway.
    access_output: {
      hook: 'type filter hook output priority -20',
      rules: [
        ...foreign.map((match) => `${match} accept`),
        // Such a packet still has the socket of the one that it carries.
        `meta mark ${MARK_ENCAPSULATED} accept`,
        `ct state new meta skuid != 0 ct original ip daddr ${range} ct original ip daddr != ${gateway} goto refuse`,
      ],
    },
    // Last, so that the mark affects no route and no other program's rule.
    access_postrouting: {
      hook: 'type filter hook postrouting priority 1000',
      rules: [names.bridge, ...guardedTunnel(topology)].map(
        (device) => `oifname "${device}" meta mark set meta mark | ${CHECKED_MARK}`,
      ),
    },
  };
}

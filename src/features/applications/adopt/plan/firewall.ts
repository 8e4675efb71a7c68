import type Docker from 'dockerode';
import { TaskOrgError } from '#model/errors.ts';
import { cidrMatcher } from '#model/ip-address.ts';

// A task has neither the address nor the bridge of the container that it replaces.

type Endpoint = Pick<Docker.NetworkInfo, 'NetworkID' | 'IPAddress' | 'IPPrefixLen'>;

/** A wider range, such as all private addresses, is not about this network. */
function names(rule: string, network: string, { NetworkID, IPAddress, IPPrefixLen }: Endpoint): boolean {
  const bridge = network === 'bridge' ? 'docker0' : `br-${NetworkID.slice(0, 12)}`;
  const devices = Array.from(rule.matchAll(/(?<!!) -[io] (\S+)/g), ([, device = '']) => device);
  const ranges = Array.from(rule.matchAll(/(?<!!) -[sd] ([\d.]+\/(\d+))/g));
  return (
    devices.some((device) => (device.endsWith('+') ? bridge.startsWith(device.slice(0, -1)) : device === bridge)) ||
    ranges.some(([, range = '', prefix]) => Number(prefix) >= IPPrefixLen && cidrMatcher(range)(IPAddress))
  );
}

/** Throws refused if one of the administrator's rules in DOCKER-USER would stop matching the project's traffic. */
export function expectRulesToHold(
  rules: readonly string[],
  containers: readonly { readonly NetworkSettings?: { readonly Networks?: Readonly<Record<string, Endpoint>> } }[],
): void {
  const endpoints = containers
    .flatMap(({ NetworkSettings }) => Object.entries(NetworkSettings?.Networks ?? {}))
    .filter(([network]) => network !== 'host' && network !== 'none');
  const lost = rules.find((rule) => endpoints.some(([network, endpoint]) => names(rule, network, endpoint)));
  if (lost !== undefined)
    throw new TaskOrgError(
      'refused',
      `a firewall rule names this project's bridge or addresses, and would no longer apply: ${lost.replace('filter ', '')}`,
      {
        hint: 'replace it by one that matches the published port, with -m conntrack --ctorigdstport PORT. To keep containers in, give their network internal: true',
      },
    );
}

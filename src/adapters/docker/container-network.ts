import type { DesiredReplica } from '#core/reconcile/types.ts';
import { networkMode } from '#model/task-network.ts';

// The network parts of a container's specification. Names are left to the cluster's DNS: Docker would answer for an alias
// itself, with the container's address instead of the task's.

const ADDRESS_LABEL = 'org.task-org.address';
const MAX_LINKS = 256;

/** Always set, so that neither the image nor the task can supply it. */
export const addressLabel = ({ network }: DesiredReplica): Record<string, string> => ({
  [ADDRESS_LABEL]: network?.address ?? '',
});

export function readAddressLabel(labels: Readonly<Record<string, string>> | null): { address?: string } {
  const address = labels?.[ADDRESS_LABEL];
  return address ? { address } : {};
}

export function networkHostConfig({ network, spec }: DesiredReplica): object {
  if (network !== undefined) return { NetworkMode: network.name, Dns: [network.dns] };
  return networkMode(spec) === 'bridge' ? {} : { NetworkMode: networkMode(spec) };
}

/** The engine's resolver passes a name on if it is the alias of a link to a container that does not exist. */
const hidingLinks = (hostnames: readonly string[]): string[] =>
  hostnames.slice(0, MAX_LINKS).map((name) => `taskorg-no-container:${name}`);

export function networkingConfig({ network, spec }: DesiredReplica): object {
  // Engines before Docker 25 read it from the container's settings, and later ones from the endpoint's.
  const mac = spec.macAddress === undefined ? {} : { MacAddress: spec.macAddress };
  if (network === undefined) return mac;
  const { name, address, hostnames = [] } = network;
  const endpoint = {
    ...mac,
    IPAMConfig: { IPv4Address: address },
    ...(hostnames.length > 0 && { Links: hidingLinks(hostnames) }),
  };
  return { ...mac, NetworkingConfig: { EndpointsConfig: { [name]: endpoint } } };
}

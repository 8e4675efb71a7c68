import { isUnset } from '#model/json.ts';
import { ICC_OPTION, isUnicastIpv4, MASQUERADE_OPTION } from '#model/task-network.ts';
import { isLanDriver } from '#features/network/service-network/model.ts';
import type { DockerNetworksView } from '#features/network/service-network/schemas.ts';
import type { ComposeFile, Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import type { StackNetwork } from '../model.ts';
import { gatewayNetwork, optionFields } from './network-options.ts';

// Translates `ipv4_address`, the keys that limit access, and the drivers macvlan and ipvlan.

type Network = NonNullable<ComposeFile['networks']>[string];

const OBSTACLES: Record<NonNullable<StackNetwork['obstacle']>, string> = {
  deployed:
    'the stack was deployed without that; to change it, give the network x-task-org: {enforce: true}, or false to hide this warning',
  'no-service-network': 'no machine is on the service network; see task-org network status',
  strategy: 'a strategy does not support that; deploy the file with task-org up',
};

const isEnforced = (network: Network): boolean => network['x-task-org']?.enforce !== false;
/** An internal macvlan network does not reach the LAN. */
export const isLanNetwork = (network: Network): boolean => isLanDriver(network.driver) && !network.internal;

function fixedAddressesIn({ model, services }: Project, network: Network): string[] {
  return [...services.values()].flatMap(({ networks = {} }) =>
    Object.entries(networks).flatMap(([key, one]) => (model.networks?.[key] === network && one?.ipv4_address) || []),
  );
}

/** The keys of a network that limit access. They are honoured or refused. */
function limitsOf(network: Network): string[] {
  const { icc = true, masquerade = true } = optionFields(network);
  return [network.internal && 'internal', !icc && 'enable_icc', !masquerade && 'enable_ip_masquerade'].flatMap(
    (key) => key || [],
  );
}

export const networksToSettle = (project: Project): Network[] =>
  Object.values(project.model.networks ?? {}).filter(
    (network) => network.external || limitsOf(network).length > 0 || fixedAddressesIn(project, network).length > 0,
  );

/**
 * Gives an external network the kind that it has in the cluster or in Docker, and turns off what cannot apply. Changes the model.
 * `known` is undefined without a peer.
 */
export function settleNetwork(
  project: Project,
  network: Network,
  known: StackNetwork | undefined,
  docker?: DockerNetworksView,
): void {
  const { diagnostics } = project;
  const { name = '', external, 'x-task-org': settings } = network;
  if (external) {
    if (known?.lan || docker?.lan?.includes(name)) network.driver = 'macvlan';
    const isJoined = docker !== undefined && settings?.dockerOn === docker.machine;
    if (known?.internal || (isJoined && docker.internal?.includes(name))) network.internal = true;
    network.driver_opts = {
      ...(known?.icc === false && { [ICC_OPTION]: 'false' }),
      ...(known?.masquerade === false && { [MASQUERADE_OPTION]: 'false' }),
      ...docker?.options?.find((one) => one.network === name)?.values,
    };
  }
  const obstacle = known?.obstacle;
  if (obstacle === undefined || !isEnforced(network) || (obstacle === 'deployed' && settings?.enforce)) return;
  const limits = limitsOf(network);
  if (obstacle === 'deployed' && limits.length > 0) return;
  const [where, addresses] = [diagnostics.locate(network), fixedAddressesIn(project, network)];
  for (const key of limits)
    diagnostics.error(where, `${key} cannot be enforced: ${OBSTACLES[obstacle]}. To run without it, remove it`);
  if (addresses.length > 0)
    diagnostics[settings?.enforce ? 'error' : 'warn'](
      where,
      `ipv4_address is ignored, so nothing answers at ${addresses.join(', ')}: ${OBSTACLES[obstacle]}`,
    );
  network['x-task-org'] = { ...settings, enforce: false };
}

/** The fields of a service's attachment to the network `key`. With `lan`, `address` is the task's floating address. */
export function attachmentKind(
  project: Project,
  service: Service,
  key: string,
): { address?: string; internal?: true; lan?: true; icc?: false; masquerade?: false } {
  const { diagnostics, model } = project;
  const [network = {}, attachment] = [model.networks?.[key], service.networks?.[key]];
  if (!isEnforced(network)) return {};
  const address = attachment?.ipv4_address || undefined;
  const where =
    attachment && address ? diagnostics.locate(attachment, 'ipv4_address') : diagnostics.locate(service, 'networks');
  if (address !== undefined && !isUnicastIpv4(address)) {
    diagnostics.error(where, `expected an IPv4 address such as 172.20.0.10, found '${address}'`);
    return {};
  }
  if (!isLanNetwork(network)) {
    if (!isUnset(network.ipam) && fixedAddressesIn(project, network).length === 0)
      diagnostics.warn(
        diagnostics.locate(network, 'ipam'),
        "is ignored: addresses come from the cluster's range, except for an ipv4_address",
      );
    const { icc = true, masquerade = true } = optionFields(network);
    return {
      ...(address && { address }),
      ...(network.internal && { internal: true }),
      ...(!icc && { icc }),
      ...(!masquerade && gatewayNetwork(project, service) === key && { masquerade }),
    };
  }
  if (address !== undefined) return { address, lan: true };
  diagnostics.warn(where, `it gets no address of the LAN in ${key}; give it an ipv4_address there`);
  return {};
}

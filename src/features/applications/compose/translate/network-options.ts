import { HOST_BINDING_OPTION, ICC_OPTION, MASQUERADE_OPTION } from '#model/task-network.ts';
import type { ComposeFile, Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';

// Translates the options of Docker's bridge driver that limit access.

type Network = NonNullable<ComposeFile['networks']>[string];

/** The engine reads a flag with Go's `strconv.ParseBool`. */
const isOff = ({ driver_opts }: Network, option: string): boolean => /^(0|f|false)$/i.test(driver_opts?.[option] ?? '');

/** The fields that a network's options give to every attachment. */
export const optionFields = (network: Network): { icc?: false; masquerade?: false } => ({
  ...(isOff(network, ICC_OPTION) && { icc: false }),
  ...(isOff(network, MASQUERADE_OPTION) && { masquerade: false }),
});

/** The key of the network that would have the container's default route and published ports under Docker. */
export function gatewayNetwork({ model }: Project, { networks = {} }: Service): string | undefined {
  return Object.entries(networks)
    .map(([key, attachment]) => ({ key, name: key, ...model.networks?.[key], priority: attachment?.gw_priority ?? 0 }))
    .filter(({ internal }) => !internal)
    .sort(
      (a, b) =>
        b.priority - a.priority ||
        Number(b.enable_ipv6 ?? 0) - Number(a.enable_ipv6 ?? 0) ||
        (a.name < b.name ? -1 : 1),
    )[0]?.key;
}

/**
 * The addresses of the service's ports that name none: from its network's option, or else those that its container had when it was
 * adopted. Empty if the engine's default decides.
 */
export function defaultAddresses(project: Project, name: string, service: Service): readonly string[] {
  const network = project.model.networks?.[gatewayNetwork(project, service) ?? ''];
  const option = network?.driver_opts?.[HOST_BINDING_OPTION];
  if (option && option !== '0.0.0.0') return [option];
  const adopted = project.choices?.bindings?.find((one) => one.service === name)?.addresses;
  // Unlike in a port, 0.0.0.0 in the option includes IPv6.
  return adopted ?? (option ? ['0.0.0.0', '::'] : []);
}

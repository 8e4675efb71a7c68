import type { ClusterState } from '#core/state/types.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import {
  bindingAt,
  canAnswerOnEveryMachine,
  DEFAULT_NETWORK,
  isIngress,
  networksOf,
  PORT_BINDINGS_VERSION,
} from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from './context.ts';

type Port = TaskSpec['ports'][number];

const isOnDefaultNetwork = (spec: TaskSpec): boolean => networksOf(spec)[0]?.name === DEFAULT_NETWORK;

/** As under Docker, the default belongs to the network, so it counts for as long as a task there has it. */
function inheritedPort({ tasks }: Pick<ClusterState, 'tasks'>, spec: TaskSpec): Port | undefined {
  const own = networksOf(spec).map(({ name }) => name);
  const counts = (other: TaskSpec): boolean =>
    other.name === spec.name ||
    (!isOnDefaultNetwork(other) && networksOf(other).every(({ name }) => own.includes(name)));
  return [...tasks.values()]
    .flatMap(({ spec: other }) => (counts(other) ? other.ports : []))
    .find(({ inherited }) => inherited);
}

/**
 * Gives the ports that name no address the one at which Docker would publish them on this machine. The address is stored in the
 * spec, so neither a failover nor a deployment from another machine widens it. `edited`: the spec of which this one is an edit.
 */
export function withDefaultPortAddress(
  state: Pick<ClusterState, 'tasks' | 'cluster'>,
  spec: TaskSpec,
  edited: TaskSpec | undefined,
  engineAddress: ApiContext['enginePortAddress'],
): TaskSpec {
  if (spec.runtime !== 'docker' || spec.ports.every(({ hostIp, inherited }) => hostIp && !inherited)) return spec;
  const earlier = inheritedPort(state, spec);
  const address = earlier ? undefined : engineAddress?.(isOnDefaultNetwork(spec) ? 'default' : 'created');
  const { hostIp, family } = earlier ?? (address === undefined || address === '0.0.0.0' ? {} : bindingAt(address));
  const hasDefault = (hostIp ?? family) !== undefined;
  // A floating address, and an ingress port outside a stack, are what the owner asked for.
  const takesDefault = (port: Port): boolean =>
    hasDefault &&
    (port.hostIp ?? port.family ?? spec.address) === undefined &&
    (spec.stack !== undefined || !isIngress(port)) &&
    !edited?.ports.some(
      ({ host, container, inherited }) => host === port.host && container === port.container && !inherited,
    );
  const withDefault = (port: Port): Port => {
    if (hostIp === undefined) return { ...port, ...(family && { family }), inherited: true };
    const { mode: _mode, ...rest } = port;
    const everyMachine =
      earlier?.everyMachine && !earlier.limited && canAnswerOnEveryMachine({ host: port.host, hostIp });
    return { ...rest, hostIp, ...(everyMachine && { everyMachine }), inherited: true };
  };
  const ports = spec.ports.map((given): Port => {
    const port = takesDefault(given) ? withDefault(given) : given;
    const { family: _family, inherited: _inherited, ...plain } = port;
    // Without a default to override, `both` would only restart the container.
    return !clusterSupports(state, PORT_BINDINGS_VERSION) || (port.family === 'both' && !hasDefault) ? plain : port;
  });
  return { ...spec, ports };
}

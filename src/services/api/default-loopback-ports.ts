import type { ClusterState } from '#core/state/types.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { namedMachine } from '#model/host-paths.ts';
import type { TaskDocument } from '#model/task-document-schema.ts';
import { canAnswerOnEveryMachine, PORT_BINDINGS_VERSION } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';

type Port = TaskSpec['ports'][number];

const hasOrdinaryPort = ({ ports }: TaskSpec, { host, protocol }: Port): boolean =>
  ports.some((port) => port.host === host && port.protocol === protocol && !port.everyMachine);

/**
 * Keeps the loopback ports of a Compose service open on the machine where its stack was deployed, wherever it runs, as they are for
 * that machine's programs under Docker. `document`: the valid one from which `spec` was parsed. `current`: the deployed spec.
 */
export function withDefaultLoopbackPorts(
  state: Pick<ClusterState, 'tasks' | 'cluster'>,
  spec: TaskSpec,
  document: unknown,
  current: TaskSpec | undefined,
): TaskSpec {
  if (spec.service === undefined || !clusterSupports(state, PORT_BINDINGS_VERSION)) return spec;
  const isDeclined = (document as TaskDocument).ports?.some(
    (port) => typeof port === 'object' && port.everyMachine === false,
  );
  // Such a service has its ports on the machines that its file chooses.
  if (isDeclined || spec.mode === 'global' || spec.replicas > 1 || namedMachine(spec) !== undefined) return spec;
  // Two stacks that already have one port on different machines could not both be deployed again.
  const isShared = (port: Port): boolean =>
    current !== undefined &&
    hasOrdinaryPort(current, port) &&
    state.tasks.values().some((other) => other.spec.name !== spec.name && hasOrdinaryPort(other.spec, port));
  const ports = spec.ports.map(
    (port): Port =>
      port.everyMachine || !canAnswerOnEveryMachine(port) || isShared(port)
        ? port
        : { ...port, everyMachine: true, limited: true },
  );
  return { ...spec, ports };
}

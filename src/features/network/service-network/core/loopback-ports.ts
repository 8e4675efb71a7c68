import { adoptions } from '#core/state/adoptions.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { originKey, origins } from './sites.ts';

// A service's loopback port stays open for the programs of the project's machine, wherever the service runs. Under Docker, the users of
// other machines did not reach it.

/** Whether `node` is the stack's first machine, or runs the task or a container that shared that machine's network. */
function hasClientsOf(state: ClusterState, node: NodeId, own: TaskSpec): boolean {
  const originOf = (spec: TaskSpec): NodeId | undefined => origins.get(state, originKey(spec))?.node;
  const origin = originOf(own);
  if (origin === undefined || origin === node) return true;
  const isClient = (spec: TaskSpec): boolean =>
    spec.name === own.name || (spec.runtime === 'docker' && networkMode(spec) === 'host' && originOf(spec) === origin);
  return state.tasks
    .values()
    .some(
      ({ spec, slots }) => slots.some((slot) => 'node' in slot.state && slot.state.node === node) && isClient(spec),
    );
}

/** The spec without the loopback ports that `node` does not open. */
export function withLoopbackPortsOn(state: ClusterState, node: NodeId, spec: TaskSpec): TaskSpec {
  const isAdopted = adoptions.get(state, spec.stack ?? '')?.choices !== undefined;
  const ports = spec.ports.filter(
    ({ everyMachine, explicit, limited }) => !everyMachine || explicit || !(limited || isAdopted),
  );
  return ports.length < spec.ports.length && !hasClientsOf(state, node, spec) ? { ...spec, ports } : spec;
}

import { logHasReached } from '#model/cluster-version.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { repositoryOf } from '#model/image-reference.ts';
import { OPERATIONS_VERSION } from '#model/operations.ts';
import type { TaskRecord } from '#model/records.ts';
import { isOnEveryMachine, isOnLan, isProbedByPeer, networkMode, networksOf } from '#model/task-network.ts';
import { groupOwner, membersOf, tasksWith } from './groups.ts';
import { taskNamed } from './task-named.ts';
import type { ClusterState } from './types.ts';

// The ways into a stack that stay open while an update or an adoption has closed it to clients.

const TUNNELS =
  /^(cloudflared|tailscale|ngrok|frpc|newt|zrok|rathole|chisel|inlets|playit|netbird|zerotier|wireguard)\b/;

/** The last part of an image's name. Nothing else identifies a tunnel or a database. */
export const programName = (image: string): string => repositoryOf(image).replace(/.*\//, '');

/** A tunnel connects to an outside relay, through which clients reach the stack. */
export const isTunnelImage = (image: string): boolean => TUNNELS.test(programName(image));
export const isTunnel = ({ spec }: TaskRecord): boolean => isTunnelImage(spec.image);

/** The tasks on a network that are not of this task's stack. */
export const othersOn = (state: ClusterState, { id, spec }: TaskRecord, network: string): TaskRecord[] =>
  [...state.tasks.values()].filter(
    (one) =>
      (spec.stack === undefined ? one.id !== id : one.spec.stack !== spec.stack) &&
      !one.spec.managed &&
      networksOf(one.spec).some(({ name }) => name === network),
  );

/** A task of another stack that shares this task's volumes or network namespace, and so needs no connection to it. */
function attachedOutsider(state: ClusterState, task: TaskRecord): TaskRecord | undefined {
  const { name, stack, namespaces } = task.spec;
  const owner = groupOwner(state, task.spec) ?? task;
  const joiners = (tasksWith(state, 'runsWith').get(name) ?? [])
    .flatMap((id) => state.tasks.get(id) ?? [])
    .filter(({ spec }) => spec.namespaces?.network === name);
  const joined = namespaces?.network === undefined ? undefined : taskNamed(state, namespaces.network);
  return [owner, ...membersOf(state, owner.spec.name), ...joiners, joined].find(
    (one) => one !== undefined && one.spec.stack !== stack && one.desired === 'running' && !one.spec.managed,
  );
}

/** The machines' own connections are let in if a service of the stack uses their network, even one that is stopped. */
const admitsMachines = (state: ClusterState, { spec: { stack } }: TaskRecord): boolean =>
  [...state.tasks.values()].some(
    ({ spec }) => spec.stack === stack && spec.service !== undefined && networkMode(spec) === 'host',
  );

/** How clients reach this task if it runs while its stack is closed to them. `replicas`: what its machines report. */
export function exposureOf(
  state: ClusterState,
  task: TaskRecord,
  replicas: readonly ReplicaFact[] = [],
): string | undefined {
  const { spec } = task;
  const outsider = attachedOutsider(state, task);
  if (outsider !== undefined) return `the task ${outsider.spec.name}`;
  if (spec.service === undefined) return undefined;
  if (isTunnel(task) && (networkMode(spec) !== 'none' || spec.namespaces?.network !== undefined)) return 'its tunnel';
  if (networkMode(spec) === 'none') return undefined;
  if (networkMode(spec) === 'host') return "its machine's network";
  // Machines of earlier releases close only the ports that all machines publish.
  const isFiltered = logHasReached(state, OPERATIONS_VERSION) && spec.networks !== undefined;
  if (isOnLan(spec) && !isFiltered) return 'its LAN address';
  const port = spec.ports.find((one) => !isOnEveryMachine(one));
  // Nothing is filtered on a machine whose service network is off.
  const isOffNetwork = replicas.some((one) => one.state === 'running' && one.address === undefined);
  if (port !== undefined && (!isFiltered || isOffNetwork || isProbedByPeer(spec) || admitsMachines(state, task)))
    return `the host port ${port.host || `of ${port.container}`}`;
  const shared = networksOf(spec).find(
    ({ name, dockerOn }) => dockerOn || (!isFiltered && othersOn(state, task, name).length > 0),
  );
  return shared && `the network ${shared.name}`;
}

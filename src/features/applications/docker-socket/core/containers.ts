import { composeLabels } from '#model/compose-labels.ts';
import type { ReplicaFact } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import type { ClusterState } from '#core/state/types.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { exposedPorts } from '#model/task-container.ts';
import { networkMode, networksOf } from '#model/task-network.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { slotHostname } from '#features/applications/container-tools/core.ts';
import {
  type DirectoryInput,
  isReplicaReachable,
  type Service,
  serviceDirectory,
  type ServiceReplica,
  viaServiceNetwork,
} from '#features/network/service-network/core.ts';
import type { Metadata, Reader, ViewContainer } from '../model.ts';

// From records and facts to the containers that this machine's readers may see.

const OWN_LABELS = 'org.task-org.';

export interface Listing {
  readonly containers: readonly ViewContainer[];
  /** The metadata that the listing needs, and a container to read it from. One whose metadata is unknown is not listed. */
  readonly sources: ReadonlyMap<string, { readonly node: NodeId; readonly id: string }>;
  /** For the next listing: a restarting agent reports nothing for a moment, while its containers run on. */
  readonly replicas: readonly ServiceReplica[];
  readonly facts: ReadonlyMap<string, ReplicaFact>;
}

export interface ListingInput extends Omit<DirectoryInput, 'previous'> {
  readonly readers: readonly Reader[];
  /** By task and spec version, so that a replica that has failed over is listed without a request to its new machine. */
  readonly metadata: ReadonlyMap<string, Metadata>;
  readonly previous: Listing | undefined;
}

/** Our own labels are dropped: one of them holds the command of the health check. */
export const publicLabels = (labels: Metadata['labels']): Metadata['labels'] =>
  Object.fromEntries(Object.entries(labels).filter(([name]) => !name.startsWith(OWN_LABELS)));

/** The task whose networks and address this one uses: itself, unless it joins another's network namespace. */
export function networkOwner(state: ClusterState, spec: TaskSpec): TaskSpec {
  const seen = new Set<TaskSpec>();
  let owner = spec;
  while (owner.namespaces?.network !== undefined && !seen.has(owner)) {
    seen.add(owner);
    owner = taskNamed(state, owner.namespaces.network)?.spec ?? owner;
  }
  return owner;
}

export function listContainers({ previous, ...input }: ListingInput): Listing {
  const services = serviceDirectory({ ...input, previous: previous?.replicas ?? [] });
  const wanted = new Set(input.readers.flatMap(({ networks }) => networks));
  const containers: ViewContainer[] = [];
  const sources = new Map<string, { node: NodeId; id: string }>();
  const facts = new Map<string, ReplicaFact>();
  for (const service of services) {
    const { spec } = service;
    // A proxy must not route to a test stack, whose image may have labels.
    if (isInTestStack(spec)) continue;
    const owner = networkOwner(input.state, spec);
    const networks = networksOf(owner).map((one) => (owner === spec ? one : { ...one, aliases: [] }));
    if (spec.runtime !== 'docker' || spec.volumesOnly || !networks.some(({ name }) => wanted.has(name))) continue;
    for (const replica of serving(service, owner, input)) {
      const { node, taskId, slot } = replica;
      const place = `${node}/${taskId}/${slot}`;
      const fact = factOf(replica, input) ?? previous?.facts.get(place);
      if (fact?.state !== 'running') continue;
      facts.set(place, fact);
      const key = `${taskId}/${fact.specVersion ?? 1}`;
      if (!sources.has(key) || node === input.self) sources.set(key, { node, id: fact.handle });
      const metadata = input.metadata.get(key);
      if (metadata === undefined) continue;
      const hostname = slotHostname(input.state, spec, slot);
      containers.push({
        id: fact.handle,
        ...(hostname !== undefined && { hostname }),
        taskId,
        name: spec.oneOff ? spec.name : `${spec.name}-${slot + 1}`,
        image: spec.image,
        startedAt: fact.startedAt ?? 0,
        health: spec.oneOff ? oneOffHealth(spec, services, input) : healthOf(fact, replica),
        address: (owner === spec ? replica : replicaOn(node, owner, services))?.address ?? '',
        networks,
        labels: { ...metadata.labels, ...composeLabels(spec, slot) },
        exposed: [...new Set([...metadata.exposed, ...exposedPorts(spec)])],
      });
    }
  }
  return { containers, sources, facts, replicas: services.flatMap(({ replicas }) => replicas) };
}

/**
 * For a server that finds containers only by id and name, and cannot be replaced while its readers run: a reader is listed under its
 * host name, so that it still finds itself.
 */
export const namedByHostname = (containers: readonly ViewContainer[], readers: readonly Reader[]): ViewContainer[] =>
  containers.map((one) =>
    one.hostname === undefined ||
    one.id.startsWith(one.hostname) ||
    !readers.some(({ taskId }) => taskId === one.taskId)
      ? one
      : { ...one, name: one.hostname },
  );

/** The replicas to which a proxy on this machine may send requests: the newest of each slot. */
function serving({ replicas, targets }: Service, networkOwner: TaskSpec, input: Omit<ListingInput, 'previous'>) {
  const running = replicas.filter(
    (one) => isReplicaReachable(input, one) && (!one.draining || (one.healthy && targets.includes(one))),
  );
  return (
    viaServiceNetwork(running, input)
      // A client looks for a container of the network `host` on its own machine.
      .filter((one) => networkMode(networkOwner) === 'bridge' || one.node === input.self)
      .filter((one, i, all) => all[i - 1]?.slot !== one.slot)
  );
}

const replicaOn = (node: NodeId, spec: TaskSpec, services: readonly Service[]): ServiceReplica | undefined =>
  services.find((service) => service.spec === spec)?.replicas.find((one) => one.node === node);

/** A restarted agent reports `starting` until its first check. */
const healthOf = ({ health }: ReplicaFact, { healthy }: ServiceReplica): ViewContainer['health'] =>
  health === 'starting' && healthy ? 'healthy' : health;

/**
 * A one-off task has its service's labels, but runs no health check. Under Docker that check keeps a proxy from sending the
 * service's requests to a tool, so here it counts as not passed yet.
 */
function oneOffHealth(
  { stack, oneOff }: TaskSpec,
  services: readonly Service[],
  input: Pick<ListingInput, 'facts'>,
): ViewContainer['health'] {
  const own = services.find(({ spec }) => spec.stack === stack && spec.service === oneOff?.service);
  const isChecked = own?.spec.healthCheck || own?.replicas.some((one) => factOf(one, input)?.health !== 'none');
  return isChecked ? 'starting' : 'none';
}

const factOf = (replica: ServiceReplica, { facts }: Pick<ListingInput, 'facts'>): ReplicaFact | undefined =>
  facts
    .get(replica.node)
    ?.copies.find(
      ({ taskId, slot, address, state }) =>
        taskId === replica.taskId && slot === replica.slot && address === replica.address && state !== 'preparing',
    );

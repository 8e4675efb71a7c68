import { composeLabels } from '../../../model/compose-labels.ts';
import type { ReplicaFact } from '../../../model/facts.ts';
import type { NodeId } from '../../../model/ids.ts';
import { networkMode } from '../../../model/task-network.ts';
import {
  type DirectoryInput,
  isReachable,
  type Service,
  serviceDirectory,
  type ServiceReplica,
} from '../../network/core.ts';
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
  readonly self: NodeId;
  readonly readers: readonly Reader[];
  /** By task and spec version, so that a replica that has failed over is listed without a request to its new machine. */
  readonly metadata: ReadonlyMap<string, Metadata>;
  readonly previous: Listing | undefined;
}

/** Our own labels are dropped: one of them holds the command of the health check. */
export const publicLabels = (labels: Metadata['labels']): Metadata['labels'] =>
  Object.fromEntries(Object.entries(labels).filter(([name]) => !name.startsWith(OWN_LABELS)));

export function listContainers({ previous, ...input }: ListingInput): Listing {
  const services = serviceDirectory({ ...input, previous: previous?.replicas ?? [] });
  const wanted = new Set(input.readers.flatMap(({ networks }) => networks));
  const containers: ViewContainer[] = [];
  const sources = new Map<string, { node: NodeId; id: string }>();
  const facts = new Map<string, ReplicaFact>();
  for (const service of services) {
    const { spec, networks } = service;
    if (spec.runtime !== 'docker' || !networks.some(({ name }) => wanted.has(name))) continue;
    for (const replica of serving(service, input)) {
      const { node, taskId, slot } = replica;
      const place = `${node}/${taskId}/${slot}`;
      const fact = factOf(replica, input) ?? previous?.facts.get(place);
      if (fact?.state !== 'running') continue;
      facts.set(place, fact);
      const key = `${taskId}/${fact.specVersion ?? 1}`;
      if (!sources.has(key) || node === input.self) sources.set(key, { node, id: fact.handle });
      const metadata = input.metadata.get(key);
      if (metadata === undefined) continue;
      containers.push({
        id: fact.handle,
        taskId,
        name: `${spec.name}-${slot + 1}`,
        image: spec.image,
        startedAt: fact.startedAt ?? 0,
        health: fact.health === 'starting' && replica.healthy ? 'healthy' : fact.health,
        address: replica.address ?? '',
        networks,
        labels: { ...metadata.labels, ...composeLabels(spec, slot) },
        exposed: metadata.exposed,
      });
    }
  }
  return { containers, sources, facts, replicas: services.flatMap(({ replicas }) => replicas) };
}

/** The replicas to which a proxy on this machine may send requests: the newest of each slot. */
function serving({ spec, replicas, ready }: Service, input: Omit<ListingInput, 'previous'>) {
  return (
    replicas
      .filter((one) => isReachable(input, one.node) && (!one.draining || ready.includes(one)))
      // A client looks for a container of the network `host` on its own machine.
      .filter((one) => networkMode(spec) === 'bridge' || one.node === input.self)
      .filter((one, i, all) => all[i - 1]?.slot !== one.slot)
  );
}

const factOf = (replica: ServiceReplica, { facts }: Pick<ListingInput, 'facts'>): ReplicaFact | undefined =>
  facts
    .get(replica.node)
    ?.copies.find(
      ({ taskId, slot, address, state }) =>
        taskId === replica.taskId && slot === replica.slot && address === replica.address && state !== 'preparing',
    );

import type { ClusterState } from '#core/state/types.ts';
import { slotHostname } from '#features/applications/container-tools/core.ts';
import { isIP, isIPv4, isIPv6 } from 'node:net';
import type { Peer } from '#core/peer/peer.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { type Endpoint, isLoopback } from '#model/endpoint.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { isIngress, isInternal, networkMode } from '#model/task-network.ts';
import type { Clock } from '#ports/clock.ts';
import { ClusterChanges, hasCaughtUp } from '#services/cluster-changes.ts';
import type { Directory, MachineEntry, TaskEntry } from '#features/network/dns/core.ts';
import { DNS_PORT, type DnsConfig } from '#features/network/dns/model.ts';
import { upstreamName, upstreamsOf } from '#features/network/https-domains/core.ts';
import {
  configOf,
  dockerContainers,
  dockerNetworkId,
  domainOf,
  exclusionOf,
  fixedAddressIndex,
  machines,
  publishers,
  type Service,
  serviceDirectory,
  subnetOf,
} from '#features/network/service-network/core.ts';
import type { ProxyRoute } from '#features/network/ingress-proxy/model.ts';
import {
  hasStableNames,
  relays,
  type StableName,
  stableNames,
  type Target,
} from '#features/compute/strategies/core.ts';

/** `master` keeps its address for this long without a leader, so that no lookup fails during an election. */
const ELECTION_GRACE_MS = 10_000;
/** Keeps an answer within 512 bytes. */
const MAX_ENTRANCES = 8;

export interface ClusterSnapshot {
  readonly directory: Directory;
  readonly bridge: DnsConfig['bridge'];
  readonly clientUpstreams: NonNullable<DnsConfig['clientUpstreams']>;
  /** Tasks outside the service network, whose ingress ports the kernel does not serve. */
  readonly proxied: readonly TaskEntry[];
  /** The stable ports of strategies, and the relay ports of their replicas. */
  readonly strategies: readonly (Omit<ProxyRoute, 'listen'> & { readonly port: number; readonly isLocal: boolean })[];
}

/** Opens this machine's entry to a chain, on loopback. */
export type ChainEntry = (chain: string) => Promise<Endpoint>;

/** Reads what DNS and the proxy need from this peer's records, facts and membership. */
export class ClusterWatch {
  readonly #peer: Peer;
  readonly #clock: Clock;
  /** Local containers by address, from before their first fact. One for each slot. */
  readonly #started = new Map<string, { readonly taskId: TaskId; readonly slot: number }>();
  readonly #openChain: ChainEntry;
  /** Undefined while it is being opened. */
  #chainEntries = new Map<string, Endpoint | undefined>();
  #master: { readonly id: NodeId; readonly seenAt: number } | undefined;
  readonly #changes = new ClusterChanges();
  #checkedIndex = -1;
  #services: readonly Service[] = [];

  constructor(peer: Peer, clock: Clock, openChain: ChainEntry) {
    this.#openChain = openChain;
    this.#peer = peer;
    this.#clock = clock;
  }

  /** True when records that are new since the last call ask for a sidecar. */
  needsSidecar(): boolean {
    const state = this.#peer.state();
    if (state.applied === this.#checkedIndex) return false;
    this.#checkedIndex = state.applied;
    return (
      this.#bridge() !== undefined ||
      hasStableNames(state) ||
      [...state.tasks.values()].some(({ spec }) => spec.ports.some(isIngress))
    );
  }

  isComplete(): boolean {
    return hasCaughtUp(this.#peer);
  }

  addClient(address: string, { taskId, slot }: DesiredReplica): void {
    for (const [old, owner] of this.#started)
      if (owner.taskId === taskId && owner.slot === slot) this.#started.delete(old);
    this.#started.set(address, { taskId, slot });
    this.#changes.invalidate();
  }

  /** Since the last call. Cheap enough to poll. */
  hasChanged(): boolean {
    const peer = this.#peer;
    const leader = peer.leader();
    const now = this.#clock.mono();
    if (leader !== null) this.#master = { id: leader, seenAt: now };
    else if (this.#master && now - this.#master.seenAt > ELECTION_GRACE_MS) this.#master = undefined;
    return this.#changes.hasChanged(peer, this.#master?.id);
  }

  read(): ClusterSnapshot {
    const peer = this.#peer;
    const state = peer.state();
    const previous = this.#services.flatMap(({ replicas }) => replicas);
    const services = serviceDirectory({
      self: peer.self,
      state,
      facts: peer.facts(),
      members: peer.members(),
      previous,
    });
    this.#services = services;
    const nodes = new Map<NodeId, MachineEntry>();
    for (const { nodeId, name, addresses } of state.peers.values()) {
      const multiaddrs = peer.facts().get(nodeId)?.addresses ?? addresses;
      nodes.set(nodeId, { name, addresses: lanAddresses(multiaddrs, machines.get(state, nodeId)?.address) });
    }
    const tasks = services
      .filter(({ spec }) => networkMode(spec) !== 'none')
      .map((service) => taskEntry(state, service, nodes, (node) => peer.members().get(node)?.status !== 'dead'));
    const unpublished = new Set(services.flatMap(({ spec, unpublished }) => (unpublished ? spec.name : [])));
    const clients = this.#clients(services);
    const strategies = this.#strategies(services, nodes);
    const machine = nodes.get(peer.self) ?? { name: '', addresses: [] };
    return {
      directory: {
        domain: domainOf(state),
        master: this.#master && nodes.get(this.#master.id),
        machines: [...nodes.values()],
        tasks,
        dockerContainers: dockerContainers(state),
        stableNames: strategies.named.map(({ task: name, port }) => ({ name, port, machine })),
        clients: clients.map(({ address, slot, service }) => ({ address, slot, task: service.spec.name })),
      },
      clientUpstreams: clientUpstreams(clients, services),
      bridge: this.#bridge(),
      proxied: tasks.filter(({ vip, name }) => vip === undefined && !unpublished.has(name)),
      strategies: [...strategies.named, ...strategies.relays],
    };
  }

  #strategies(
    services: readonly Service[],
    nodes: ReadonlyMap<NodeId, MachineEntry>,
  ): Record<'named' | 'relays', ClusterSnapshot['strategies']> {
    const peer = this.#peer;
    const known = this.#chainEntries;
    this.#chainEntries = new Map();
    const endpointOf = (target: Target): Endpoint | never[] => {
      if ('node' in target) {
        const [host] = nodes.get(target.node)?.addresses ?? [];
        return host === undefined ? [] : { host, port: target.port };
      }
      if (!known.has(target.chain)) void this.#openEntry(target.chain);
      this.#chainEntries.set(target.chain, known.get(target.chain));
      return known.get(target.chain) ?? [];
    };
    const isAlive = (node: NodeId): boolean => peer.members().get(node)?.status !== 'dead';
    const view = { ...peer.clusterView(this.#clock.mono(), this.#clock.wall()), isAlive };
    const routeOf = (one: StableName): ClusterSnapshot['strategies'][number] => ({
      task: one.name,
      port: one.port,
      isLocal: one.isLocal === true,
      http: one.protocol === 'http',
      backends: one.ready.flatMap(endpointOf),
      draining: one.draining.flatMap(endpointOf),
    });
    return { named: stableNames(view, services).map(routeOf), relays: relays(view, services).map(routeOf) };
  }

  /** After a failure, the next change tries again. */
  async #openEntry(chain: string): Promise<void> {
    const entry = await this.#openChain(chain).catch(() => undefined);
    if (entry === undefined) return void this.#chainEntries.delete(chain);
    this.#chainEntries.set(chain, entry);
    this.#changes.invalidate();
  }

  #bridge(): DnsConfig['bridge'] {
    const { range } = configOf(this.#peer.state());
    const subnet = subnetOf(this.#peer.state(), this.#peer.self);
    return range && subnet ? { ...subnet, range } : undefined;
  }

  #clients(services: readonly Service[]): { address: string; slot: number; service: Service }[] {
    const byId = new Map(services.map((service) => [service.id, service]));
    const owners = new Map<string, { address: string; slot: number; service: Service }>();
    for (const service of services)
      for (const { node, address, slot } of service.replicas)
        if (node === this.#peer.self && address) owners.set(address, { address, slot, service });
    for (const [address, { taskId, slot }] of this.#started) {
      const service = byId.get(taskId);
      if (service) owners.set(address, { address, slot, service });
      else this.#started.delete(address);
    }
    return [...owners.values()];
  }
}

/** The machine asks in a container's place, so it must reach what the container would reach, and nothing else. */
export function clientUpstreams(
  clients: readonly { readonly address: string; readonly service: Service }[],
  services: readonly Service[],
): ClusterSnapshot['clientUpstreams'] {
  const seenBy = fixedAddressIndex(services);
  const entries = clients.flatMap(({ address, service: { spec } }) => {
    const hosts = (spec.dns ?? []).flatMap((host) => {
      // A loopback address means the container, not its machine.
      if (isLoopback(host)) return address;
      return seenBy(spec).find((one) => one.address === host)?.owner.vip ?? (isInternal(spec) ? [] : host);
    });
    return hosts.length > 0 || isInternal(spec) ? [[address, hosts.map((host) => ({ host, port: DNS_PORT }))]] : [];
  });
  return Object.fromEntries(entries);
}

function taskEntry(
  state: ClusterState,
  service: Service,
  nodes: ReadonlyMap<NodeId, MachineEntry>,
  isAlive: (node: NodeId) => boolean,
): TaskEntry {
  const { spec, vip, networks, replicas, unpublished = [] } = service;
  const ingress = [...spec.ports, ...unpublished].filter(isIngress);
  const entrancesFor = (node: NodeId): MachineEntry[] | undefined =>
    ingress.length > 0 && exclusionOf(state, spec, node) !== undefined
      ? publishers(state, spec)
          ?.filter(isAlive)
          .slice(0, MAX_ENTRANCES)
          .flatMap((one) => nodes.get(one) ?? [])
      : undefined;
  const ready = new Set(service.ready);
  const targets = new Set(service.targets);
  return {
    name: spec.name,
    hostname: spec.hostname,
    links: spec.links,
    isStopped: state.tasks.get(service.id)?.desired === 'stopped',
    ...(spec.service !== undefined && { composeReplicas: spec.replicas }),
    vip,
    floatingAddress: spec.address,
    networks:
      networkMode(spec) === 'host'
        ? []
        : networks.flatMap((one) => (one.dockerOn ? [one, { name: dockerNetworkId(one), aliases: [] }] : one)),
    ingress,
    ...(spec.domains && {
      upstream: {
        name: upstreamName(service.id),
        addresses: upstreamsOf(service).flatMap(({ address, node }) => address ?? nodes.get(node)?.addresses[0] ?? []),
      },
    }),
    replicas: replicas.flatMap((replica) => {
      const machine = nodes.get(replica.node);
      const hostname = slotHostname(state, spec, replica.slot);
      return machine
        ? [
            {
              ...replica,
              machine,
              entrances: entrancesFor(replica.node),
              hostname,
              healthy: ready.has(replica),
              isTarget: targets.has(replica),
            },
          ]
        : [];
    }),
  };
}

/** A peer lists its best addresses first. Loopback counts only where it has nothing else. */
function lanAddresses(multiaddrs: readonly string[], preferred: string | undefined): string[] {
  const all = multiaddrs.flatMap((multiaddr) => /^\/ip[46]\/([^/]+)/.exec(multiaddr)?.[1] ?? []).filter(isIP);
  const usable = all.every(isLoopback) ? all : all.filter((ip) => !isLoopback(ip));
  const best = preferred === undefined ? usable : [preferred, ...usable];
  return [best.find(isIPv4), best.find(isIPv6)].filter((ip) => ip !== undefined);
}

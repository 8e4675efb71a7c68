import { type Static, Type } from 'typebox';
import type { Peer } from '#core/peer/peer.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { describeFault } from '#model/machine-faults.ts';
import { Null } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { SlotView } from '#services/api/schemas.ts';
import { BUILT_IN_NETWORKS } from './core/commands.ts';
import type { Service } from './core/directory.ts';
import { addressProblemPrefix } from './core/floating.ts';
import { configOf, domainOf, machines, networks, subnetOf } from './core/records.ts';
import { machineSites } from './core/sites.ts';
import { tunnelsFrom } from './core/tunnels.ts';
import { withheld } from './core/withheld.ts';
import { Transport } from './model.ts';
import { networkProblemsIn } from '#model/released/error-texts.ts';

/** Above this, the list of all pairs would be too long. */
const MAX_MACHINES_WITH_TUNNELS = 32;

const OptionalText = Null(Type.String());

export const NetworkView = Type.Object({
  name: Type.String(),
  origin: Type.String({ description: 'built-in | created | tasks (exists while a task names it)' }),
  labels: Type.Record(Type.String(), Type.String()),
  tasks: Type.Array(
    Type.Object({
      name: Type.String(),
      aliases: Type.Array(Type.String()),
      dockerOn: Type.Optional(
        Type.String({ description: 'the machine whose Docker network of this name it has joined' }),
      ),
      address: Type.Optional(Type.String({ description: 'its fixed address in this network' })),
      internal: Type.Optional(Type.Boolean({ description: 'this network gives it no way out' })),
      lan: Type.Optional(Type.Boolean({ description: 'its floating address serves all ports' })),
      vip: OptionalText,
      floatingAddress: OptionalText,
      replicas: Type.Array(
        Type.Object({ slot: Type.Number(), node: Type.String(), address: OptionalText, ready: Type.Boolean() }),
      ),
    }),
  ),
});
export type NetworkView = Static<typeof NetworkView>;

export const NetworkStatus = Type.Object({
  domain: Type.String(),
  range: OptionalText,
  transport: Null(Transport),
  port: Null(Type.Number()),
  machines: Type.Array(
    Type.Object({
      name: Type.String(),
      subnet: OptionalText,
      address: OptionalText,
      site: Type.Optional(Type.String({ description: 'the first machine, by name, that shares a LAN with it' })),
      problems: Type.Array(Type.String()),
      tunnels: Type.Optional(
        Type.Array(
          Type.Object({
            to: Type.String(),
            endpoint: Null(Type.String({ description: 'the IP address to which its packets are sent' })),
            via: Null(Type.String({ description: 'the machine that forwards them instead' })),
            blocked: Type.Optional(
              Type.Boolean({ description: "the two connect directly, but the tunnel's UDP port does not pass" }),
            ),
            mtu: Type.Number(),
          }),
          { description: `above ${MAX_MACHINES_WITH_TUNNELS} machines, only those of the machine that answers` },
        ),
      ),
    }),
  ),
  detached: Type.Array(Type.String(), {
    description: 'tasks with a container that was started outside the service network',
  }),
});
export type NetworkStatus = Static<typeof NetworkStatus>;

const byName = (a: { name: string }, b: { name: string }): number => a.name.localeCompare(b.name);

export function viewNetworks(state: ClusterState, services: readonly Service[]): NetworkView[] {
  const views = new Map<string, NetworkView>();
  for (const name of BUILT_IN_NETWORKS) views.set(name, { name, origin: 'built-in', labels: {}, tasks: [] });
  for (const [name, { labels }] of networks.all(state)) views.set(name, { name, origin: 'created', labels, tasks: [] });
  for (const service of services.toSorted((a, b) => byName(a.spec, b.spec))) {
    const { spec, vip = null, ready, targets } = service;
    const replicas = service.replicas.map((one) => ({
      slot: one.slot,
      node: peerName(state, one.node),
      address: one.address ?? null,
      ready: one.healthy && (one.address ? targets : ready).includes(one),
    }));
    for (const { name, ...attachment } of service.networks) {
      const view = views.get(name) ?? { name, origin: 'tasks', labels: {}, tasks: [] };
      view.tasks.push({ name: spec.name, ...attachment, vip, floatingAddress: spec.address ?? null, replicas });
      views.set(name, view);
    }
  }
  return [...views.values()].sort(byName);
}

function networkProblems({ problems = [], faults = [] }: Partial<NodeFacts> = {}): string[] {
  const own = faults.filter(
    ({ kind, affects }) => kind.startsWith('tunnel') || affects.some((one) => one !== 'storage'),
  );
  return [...networkProblemsIn(problems), ...own.map(describeFault)];
}

/** Why a slot that is assigned to a machine lacks its floating address. */
export function addressFault(peer: Pick<Peer, 'state' | 'facts'>, task: TaskRecord, slot: number): Partial<SlotView> {
  const [{ address }, placed] = [task.spec, task.slots[slot]?.state];
  if (address === undefined || placed?.kind !== 'assigned') return {};
  const fault = (cause: string, remedy: string) => ({
    fault: { kind: 'floating-address', affects: [], cause, remedy },
  });
  const owner = withheld.get(peer.state(), address);
  if (owner !== undefined)
    return fault(
      `address ${address} is left to cluster ${owner}`,
      'task-org cluster restore with --take-over takes it',
    );
  const problems = networkProblemsIn(peer.facts().get(placed.node)?.problems ?? []);
  const cause = problems.find((one) => one.startsWith(addressProblemPrefix(address)));
  return cause === undefined ? {} : fault(cause, 'until then, the task takes this one as soon as it can');
}

export const dockerOnWarnings = (state: ClusterState, { name, networks = [] }: TaskSpec): string[] =>
  networks.flatMap(({ name: network, dockerOn }) =>
    dockerOn === undefined || [...state.peers.values()].some((peer) => peer.name === dockerOn)
      ? []
      : `${name} does not reach Docker's network ${network}: no machine is named ${dockerOn}; correct its dockerOn, or set that to false`,
  );

/** `internal` is set for each task, so one that joins such a network without it keeps its way out. `others`: deployed with it. */
export function internalWarnings(state: ClusterState, spec: TaskSpec, others: readonly TaskSpec[]): string[] {
  const open = spec.networks?.filter(({ internal }) => !internal) ?? [];
  if (open.length === 0 || (spec.stack !== undefined && others.length > 0)) return [];
  const attachments = [...state.tasks.values()].flatMap((task) =>
    task.spec.name === spec.name ? [] : (task.spec.networks ?? []),
  );
  return open
    .filter(({ name }) => attachments.some((one) => one.name === name && one.internal))
    .map(
      ({ name }) =>
        `the network ${name} is internal, but ${spec.name} keeps its way out; to close it, give it networks: [{name: ${name}, internal: true}]`,
    );
}

function siteNames(state: ClusterState): Map<NodeId, { site: string }> {
  const firstOnLink = new Map<number, string>();
  const sites = new Map<NodeId, { site: string }>();
  for (const { nodeId, name } of [...state.peers.values()].sort(byName)) {
    const links = machineSites.get(state, nodeId)?.links ?? [];
    const [site] = links.map(({ id }) => firstOnLink.getOrInsert(id, name)).sort();
    if (site !== undefined) sites.set(nodeId, { site });
  }
  return sites;
}

export function viewStatus(
  state: ClusterState,
  facts: ReadonlyMap<NodeId, NodeFacts>,
  services: readonly Service[],
  self: NodeId,
): NetworkStatus {
  const { range = null, transport = null, port = null } = configOf(state);
  const all = machines.all(state);
  const tunnelsOf = (from: NodeId) =>
    (transport === null ? [] : tunnelsFrom(all, transport, from))
      .map(({ node, address, via, mtu, isRelayed }) => ({
        to: peerName(state, node),
        endpoint: via === undefined ? address : null,
        via: via === undefined ? null : peerName(state, via),
        ...(via !== undefined && !isRelayed && { blocked: true }),
        mtu,
      }))
      .sort((a, b) => a.to.localeCompare(b.to));
  const sites = siteNames(state);
  const members = Array.from(state.peers.values(), ({ nodeId, name }) => ({
    name,
    ...sites.get(nodeId),
    subnet: subnetOf(state, nodeId)?.subnet ?? null,
    address: machines.get(state, nodeId)?.address ?? null,
    problems: networkProblems(facts.get(nodeId)),
    ...((nodeId === self || all.size <= MAX_MACHINES_WITH_TUNNELS) && { tunnels: tunnelsOf(nodeId) }),
  }));
  const detached = services
    .filter(({ vip, ready }) => vip && ready.some(({ address }) => !address))
    .map(({ spec }) => spec.name);
  return { domain: domainOf(state), range, transport, port, machines: members.sort(byName), detached: detached.sort() };
}

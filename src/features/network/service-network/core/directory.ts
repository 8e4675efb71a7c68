import type { MemberView } from '#core/membership/types.ts';
import { adoptionPhase, withoutUnadoptedPorts } from '#core/state/adoptions.ts';
import { isOffline, refusesClients } from '#core/state/closed-stacks.ts';
import { mayBeRollingBack } from '#core/state/restart-leases.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { compareGeneration, type Generation, sameGeneration } from '#model/generation.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { networksOf } from '#model/task-network.ts';
import type { NetworkAttachment, TaskSpec } from '#model/task-spec.ts';
import { viaMachinePorts, viaServiceNetwork } from './faults.ts';
import { withLoopbackPortsOn } from './loopback-ports.ts';
import { closedSubnets } from './other-sites.ts';
import { vipOf } from './records.ts';
import { asPublishedOn } from './sites.ts';
import { asNetworkSees, withoutWithheldAddress } from './withheld.ts';
import { isDraining } from '#model/task-update.ts';

// Where every task can be reached, as this peer sees it. It needs no quorum, so each side of a partition finds its own replicas.

export interface ServiceReplica {
  readonly taskId: TaskId;
  readonly slot: number;
  readonly generation: Generation;
  readonly node: NodeId;
  /** Absent when it is not on the service network. Every start gets a new one. */
  readonly address?: string;
  /** Tells one start from the next where there is no address. */
  readonly startId?: string;
  /** The first 12 characters of its container's id. */
  readonly shortId?: string;
  readonly ports: ReplicaFact['ports'];
  /** Running and passing its health check, by its machine's last report. */
  readonly healthy: boolean;
  /** A rolling update is about to stop it: it gets new connections only if no other replica can. */
  readonly draining?: true;
  readonly stopping?: true;
}

export const addressesOf = (replicas: readonly ServiceReplica[]): string[] =>
  replicas.flatMap(({ address }) => address ?? []);

export interface Service {
  readonly id: TaskId;
  readonly spec: TaskSpec;
  /** Only its own stack reaches it: `spec` has no ports, and its domains get no replica. */
  readonly isClosed?: true;
  /** It has no way out for as long as it is closed. */
  readonly isOffline?: true;
  /** The ports that this machine does not publish, and that `spec` therefore lacks. */
  readonly unpublished?: TaskSpec['ports'];
  /** Present if it was deployed at another site: the LANs of this machine. */
  readonly closedSubnets?: readonly string[];
  readonly vip: string | undefined;
  readonly networks: readonly NetworkAttachment[];
  /** Those that may have open connections: starting, unhealthy and stopping ones too. */
  readonly replicas: readonly ServiceReplica[];
  /** Those that may get new connections at their machines' addresses, by slot. Health counts as for `targets`. */
  readonly ready: readonly ServiceReplica[];
  /** Where the service network sends new connections from here: the healthy ones or, while a stack's service has none, those that run. */
  readonly targets: readonly ServiceReplica[];
}

export interface DirectoryInput {
  readonly self: NodeId;
  readonly state: ClusterState;
  readonly facts: ReadonlyMap<NodeId, NodeFacts>;
  readonly members: ReadonlyMap<NodeId, Pick<MemberView, 'status'>>;
  /** The replicas of the previous result. They bridge the gap in the facts while an agent restarts. */
  readonly previous?: readonly ServiceReplica[];
}

export function isReachable({ members, state }: Pick<DirectoryInput, 'members' | 'state'>, node: NodeId): boolean {
  const status = members.get(node)?.status;
  return status === 'left' ? state.peers.get(node)?.maintenance === 'restart' : status !== 'dead';
}

/**
 * The record of a restart may arrive after the machine has left, and be cleared before it is seen again. Without that
 * record the master soon takes its slots, so the replica counts until then.
 */
export function isReplicaReachable(input: Pick<DirectoryInput, 'members' | 'state'>, replica: ServiceReplica): boolean {
  const { members, state } = input;
  if (isReachable(input, replica.node)) return true;
  const isUnexplained =
    members.get(replica.node)?.status === 'left' && state.peers.get(replica.node)?.maintenance === undefined;
  return isUnexplained && isAssigned(state, replica);
}

function isAssigned(state: ClusterState, { taskId, slot, node, generation }: ServiceReplica): boolean {
  const record = state.tasks.get(taskId)?.slots[slot];
  return (
    record?.state.kind === 'assigned' && record.state.node === node && sameGeneration(record.generation, generation)
  );
}

export function serviceDirectory(input: DirectoryInput): Service[] {
  const { state } = input;
  const byTask = Map.groupBy(knownReplicas(input), ({ taskId }) => taskId);
  return Array.from(state.tasks.values(), ({ id, spec: recorded }) => {
    const spec = asNetworkSees(state, recorded);
    const known = (byTask.get(id) ?? []).sort(
      (a, b) => a.slot - b.slot || compareGeneration(b.generation, a.generation),
    );
    const up = known.filter((one) => isReplicaReachable(input, one));
    // A machine that rolls back its peer seems dead while its replicas run. It may really be dead, so any other comes first.
    const reachable = up.length > 0 ? up : known.filter(({ node }) => mayBeRollingBack(state, node));
    const healthy = reachable.filter((one) => one.healthy);
    // Under Docker, health does not affect traffic, and a service may need a set-up container or its peers to become healthy.
    const usable = healthy.length > 0 || spec.stack === undefined ? healthy : reachable.filter((one) => !one.stopping);
    const attached = usable.filter(({ address }) => address);
    const preferred = new Set(viaServiceNetwork(attached, input));
    const targets = inRotation(usable.filter((one) => !one.address || preferred.has(one)));
    // After a failed adoption, the containers take a while to stop, and what they write is discarded.
    const isClosed = refusesClients(state, spec) || adoptionPhase(state, spec) === 'failed';
    const closed = closedSubnets(state, spec, input.self);
    // Connections to an unreachable replica are kept until there is another one to turn to: the outage may be brief.
    return {
      id,
      ...asPublishedOn(
        state,
        input.self,
        withoutUnadoptedPorts(
          state,
          withoutWithheldAddress(
            state,
            isClosed ? { ...spec, ports: [] } : withLoopbackPortsOn(state, input.self, spec),
          ),
        ),
      ),
      ...(isClosed && { isClosed }),
      ...(isClosed && isOffline(state, spec) && { isOffline: true }),
      ...(closed && { closedSubnets: closed }),
      vip: vipOf(state, id),
      networks: networksOf(spec),
      replicas: targets.length > 0 ? reachable : known,
      ready: inRotation(viaMachinePorts(usable, spec, input)),
      targets,
    };
  });
}

/** The first replica of each slot, without draining ones unless all are. */
function inRotation(sorted: readonly ServiceReplica[]): ServiceReplica[] {
  const newest = sorted.filter((one, i) => sorted[i - 1]?.slot !== one.slot);
  return newest.every((one) => one.draining) ? newest : newest.filter((one) => !one.draining);
}

function knownReplicas({ state, facts, previous = [] }: DirectoryInput): ServiceReplica[] {
  const unreported = new Map(previous.map((one) => [`${one.node}/${one.taskId}/${one.slot}`, one]));
  const wasHealthy = new Set(previous.filter((one) => one.healthy).map((one) => one.address ?? one.startId));
  const replicas: ServiceReplica[] = [];
  for (const [node, { copies: reported }] of facts) {
    for (const fact of reported) {
      const { taskId, slot, generation, address, ports, health, state: phase } = fact;
      if (phase !== 'preparing') unreported.delete(`${node}/${taskId}/${slot}`);
      if (phase !== 'running' && phase !== 'stopping') continue;
      const startId = `${node}/${fact.handle}/${fact.startedAt}`;
      // A restarted agent reports `starting` until its first check.
      const passes = health === 'starting' ? wasHealthy.has(address ?? startId) : health !== 'unhealthy';
      replicas.push({
        taskId,
        slot,
        generation,
        node,
        ...(address ? { address, shortId: fact.handle.slice(0, 12) } : { startId }),
        ports,
        ...(isDraining(state.tasks.get(taskId), fact) && { draining: true }),
        ...(phase === 'stopping' && { stopping: true }),
        healthy: phase === 'running' && passes,
      });
    }
  }
  for (const one of unreported.values())
    if (isAssigned(state, one) || (one.generation.provisional && !facts.has(one.node))) replicas.push(one);
  return replicas.filter(({ node }) => state.peers.has(node));
}

import type { ClusterView } from '#core/master/cluster-view.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import { machines } from '#features/network/service-network/core.ts';
import { hasDomains, PROXY_TASK } from '../model.ts';

// Which machines clients should be sent to, as the master sees it.

/** A proxy may restart, or be replaced, within this time without losing its clients. */
const GRACE_MS = 3000;
/** So that a machine which comes and goes changes nothing. */
const SETTLE_MS = 5000;
/** Time passing is no event for a controller. */
export const RECHECK_MS = 1000;

/** `unsure`: it may keep its clients, but gets no new ones. */
type Health = 'up' | 'settling' | 'unsure' | 'down';

type Observation = 'up' | 'failing' | 'unsure' | 'down';

function observeMachine({ state, condition }: ClusterView, id: NodeId): Observation {
  const [peer, { kind }] = [state.peers.get(id), condition(id)];
  const isLeaving = peer?.availability !== 'active' || peer.maintenance === 'shutdown';
  return kind === 'lost' || isLeaving ? 'down' : kind === 'unsure' ? 'unsure' : 'up';
}

function observeProxy(view: ClusterView, id: NodeId): Observation {
  const { state, facts } = view;
  const [machine, proxy] = [observeMachine(view, id), taskNamed(state, PROXY_TASK)];
  if (proxy?.desired !== 'running') return 'down';
  if (machine !== 'up') return machine;
  const { runtimes, copies: replicas = [] } = facts.get(id) ?? {};
  const isHealthy = replicas.some(
    (one) => one.taskId === proxy.id && one.state === 'running' && one.health === 'healthy',
  );
  return isHealthy && runtimes?.includes('docker') ? 'up' : 'failing';
}

/** The holder of the floating address serves the domains through its proxy, and the ingress ports through the service network. */
export function observeAddressHolder(view: ClusterView, id: NodeId): Observation {
  const { state, facts } = view;
  const seen = hasDomains(state) ? observeProxy(view, id) : observeMachine(view, id);
  if (seen !== 'up' || machines.all(state).size === 0) return seen;
  const isConnected = machines.get(state, id) !== undefined && !isAffected(facts.get(id), 'service-network');
  return isConnected && facts.get(id)?.runtimes.includes('docker') ? 'up' : 'failing';
}

export function watchProxies(observe = observeProxy): (view: ClusterView, now: number) => ReadonlyMap<NodeId, Health> {
  let last = new Map<NodeId, { seen: Observation; since: number }>();
  return (view, now) => {
    const before = last;
    last = new Map();
    const health = new Map<NodeId, Health>();
    for (const id of [...view.state.peers.keys()].sort()) {
      const [seen, old] = [observe(view, id), before.get(id)];
      const since = old?.seen === seen ? old.since : now;
      last.set(id, { seen, since });
      if (seen === 'up') health.set(id, now - since < SETTLE_MS ? 'settling' : 'up');
      else if (seen === 'failing') health.set(id, now - since < GRACE_MS ? 'unsure' : 'down');
      else health.set(id, seen);
    }
    return health;
  };
}

export const isHealthy = (health: Health | undefined): boolean => health === 'up' || health === 'settling';

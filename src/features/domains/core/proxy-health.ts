import type { ClusterView } from '../../../core/master/cluster-view.ts';
import { taskNamed } from '../../../core/state/task-named.ts';
import type { NodeId } from '../../../model/ids.ts';
import { PROXY_TASK } from '../model.ts';

// Which machines clients should be sent to, as the master sees it.

/** A proxy may restart, or be replaced, within this time without losing its clients. */
const GRACE_MS = 3000;
/** So that a machine which comes and goes changes nothing. */
const SETTLE_MS = 5000;
/** Time passing is no event for a controller. */
export const RECHECK_MS = 1000;

/** `unsure`: it may keep its clients, but gets no new ones. */
type Health = 'up' | 'settling' | 'unsure' | 'down';

function observe({ state, facts, condition }: ClusterView, id: NodeId): 'up' | 'failing' | 'unsure' | 'down' {
  const [peer, proxy] = [state.peers.get(id), taskNamed(state, PROXY_TASK)];
  const { kind } = condition(id);
  const isLeaving = peer?.availability !== 'active' || peer.maintenance === 'shutdown';
  if (kind === 'lost' || isLeaving || proxy?.desired !== 'running') return 'down';
  if (kind === 'unsure') return 'unsure';
  const { runtimes, copies = [] } = facts.get(id) ?? {};
  const isHealthy = copies.some(
    (one) => one.taskId === proxy.id && one.state === 'running' && one.health === 'healthy',
  );
  return isHealthy && runtimes?.includes('docker') ? 'up' : 'failing';
}

export function watchProxies(): (view: ClusterView, now: number) => ReadonlyMap<NodeId, Health> {
  let last = new Map<NodeId, { seen: ReturnType<typeof observe>; since: number }>();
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

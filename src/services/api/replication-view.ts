import type { Peer } from '../../core/peer/peer.ts';
import { peerName } from '../../core/state/peer-name.ts';
import { replicatedVolumes } from '../../core/state/replicated-volumes.ts';
import { type ReplicationSources, replicationHealth } from '../../core/state/replication-health.ts';
import type { NodeId } from '../../model/ids.ts';
import type { TaskRecord } from '../../model/records.ts';
import type { ApiContext } from './context.ts';
import type { ReplicationView } from './schemas-data.ts';
import { isThere } from './task-data.ts';

export type StatusesBySet = ReplicationSources['statuses'];
type Sight = Pick<Peer, 'self' | 'state' | 'facts' | 'members'>;

/** Asks the live primaries, and nobody if no volume is replicated. */
export async function askPrimaries({
  driver,
  volumes,
}: Pick<ApiContext, 'driver' | 'volumes'>): Promise<StatusesBySet> {
  const primaries = new Set([...replicatedVolumes.all(driver.peer.state()).values()].map(({ primary }) => primary));
  const alive = [...primaries].filter(isThere(driver.peer));
  return alive.length === 0 ? new Map() : await volumes.statusesOn(alive);
}

export const replicationSources = (peer: Sight, statuses: StatusesBySet): ReplicationSources => ({
  state: peer.state(),
  isAlive: isThere(peer),
  canReplicate: (node) => peer.facts().get(node)?.resources.canReplicate === true,
  statuses,
});

/** The `replication` field of a slot or a volume; nothing without replication. */
export function replicationField(
  sources: ReplicationSources,
  task: TaskRecord,
  slot: number,
): { readonly replication?: ReplicationView } {
  const health = replicationHealth(sources, task, slot);
  if (health === undefined) return {};
  const name = (node: NodeId): string => peerName(sources.state, node);
  const { status, primary, inSync, catchingUp, ...rest } = health;
  return {
    replication: {
      ...rest,
      primary: primary === null ? null : name(primary),
      inSync: inSync.map(name),
      catchingUp: catchingUp.map(({ node, percent }) => ({ node: name(node), percent })),
      ...(status && {
        stalledMs: status.stalledMs,
        error: status.error,
        differingPieces: status.differingPieces,
        sizeBytes: status.sizeBytes,
        usedBytes: status.usedBytes,
      }),
    },
  };
}

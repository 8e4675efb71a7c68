import type { Peer } from '#core/peer/peer.ts';
import type { Rejection } from '#core/scheduling/types.ts';
import { groupOwner } from '#core/state/groups.ts';
import { peerName, withNames } from '#core/state/peer-name.ts';
import { activeVolume, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { type ReplicationSources, replicationHealth } from '../core/health.ts';
import { dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { ViewHook } from '#services/api/feature-views.ts';
import type { VolumeStatus } from '#model/volume-status.ts';
import { replicationWarnings } from './warnings.ts';
import { replicationProblems, summarizeReplication } from '../text.ts';
import type { ReplicationView } from '#services/api/schemas-data.ts';
import { isThere } from '#services/api/task-data.ts';
import { whyNotReplicated } from '../core/conversions.ts';
import type { ClusterState } from '#core/state/types.ts';

type StatusesBySet = ReplicationSources['statuses'];
type Sight = Pick<Peer, 'self' | 'state' | 'facts' | 'members'>;

export interface VolumeStatuses {
  /** The volumes that are mounted on this machine. Updated every second while anything changes. */
  statuses(): readonly VolumeStatus[];
  /** The volumes that are mounted on these machines, by data set. A machine that does not answer in time is left out. */
  statusesOn(nodes: readonly NodeId[]): Promise<StatusesBySet>;
}

/** `why` lists the latest of these, because damage and restarts are soon over. */
const EXPLAINING_EVENTS = new Set(['dropped', 'damaged', 'repaired', 'restarted'].map((type) => `replication.${type}`));
const EXPLAINED_EVENTS = 4;
const NO_STATUSES: StatusesBySet = new Map();

export const replicationViews = (peer: Sight, volumes: VolumeStatuses): ViewHook<StatusesBySet> => ({
  ask: async (task) => {
    const owner = task && (groupOwner(peer.state(), task.spec) ?? task);
    return owner && owner.spec.replication === undefined ? NO_STATUSES : await askPrimaries(peer, volumes);
  },
  slotFields: (task, slot, statuses = NO_STATUSES) => replicationField(replicationSources(peer, statuses), task, slot),
  taskFields: () => (task) => {
    const notReplicated = whyNotReplicated({ state: peer.state(), facts: peer.facts() }, task);
    return notReplicated === undefined ? {} : { notReplicated };
  },
  whyFields: (task, rejections, statuses = NO_STATUSES) => {
    const replication = explainReplication(replicationSources(peer, statuses), task, rejections);
    return replication.length > 0 ? { replication } : {};
  },
  warnings: (spec) => replicationWarnings(peer, spec),
  metrics: async () => {
    if (replicatedVolumes.all(peer.state()).size === 0) return '';
    const { replicationMetrics } = await import('./metrics.ts');
    const mounted = new Map(volumes.statuses().map((status) => [status.set, status]));
    return await replicationMetrics(replicationSources(peer, mounted));
  },
});

/** Asks the live primaries, and nobody if no volume is replicated. */
export async function askPrimaries(peer: Sight, volumes: VolumeStatuses): Promise<StatusesBySet> {
  const primaries = new Set([...replicatedVolumes.all(peer.state()).values()].map(({ primary }) => primary));
  const alive = [...primaries].filter(isThere(peer));
  return alive.length === 0 ? new Map() : await volumes.statusesOn(alive);
}

export const replicationSources = (peer: Sight, statuses: StatusesBySet): ReplicationSources => ({
  state: peer.state(),
  isAlive: isThere(peer),
  canReplicate: (node) => peer.facts().get(node)?.resources.canReplicate === true,
  diskFault: (node) =>
    peer
      .facts()
      .get(node)
      ?.faults?.find(({ affects }) => affects.includes('storage'))?.cause,
  statuses,
});

const isAlone = ({ peers }: ClusterState): boolean =>
  [...peers.values()].filter(({ witness }) => !witness).length === 1;

/** The `replication` field of a slot or a volume; nothing without replication. */
function replicationField(
  sources: ReplicationSources,
  task: TaskRecord,
  slot: number,
): { readonly replication?: ReplicationView } {
  const health = replicationHealth(sources, task, slot);
  if (health === undefined) return {};
  const name = (node: NodeId): string => peerName(sources.state, node);
  const { status, primary, inSync, catchingUp, connecting, ...rest } = health;
  return {
    replication: {
      ...rest,
      reason: withNames(sources.state, rest.reason),
      primary: primary === null ? null : name(primary),
      inSync: inSync.map(name),
      catchingUp: catchingUp.map(({ node, percent }) => ({ node: name(node), percent })),
      connecting: connecting.map(({ node, error }) => ({ node: name(node), error: withNames(sources.state, error) })),
      ...(isAlone(sources.state) && { isAlone: true }),
      ...(status && {
        stalledMs: status.stalledMs,
        error: status.error,
        differingPieces: status.differingPieces,
        repairedPieces: status.repairedPieces,
        sizeBytes: status.sizeBytes,
        usedBytes: status.usedBytes,
      }),
    },
  };
}

/** The lines of `why` about a task's replicated volumes. `rejections`: of the master's last attempt to place it. */
function explainReplication(
  sources: ReplicationSources,
  task: TaskRecord,
  rejections: readonly Pick<Rejection, 'filter'>[],
): string[] {
  const { state, isAlive } = sources;
  const owner = groupOwner(state, task.spec) ?? task;
  return owner.slots.flatMap(({ slot, state: slotState }) => {
    const { replication: view } = replicationField(sources, owner, slot);
    if (view === undefined) return [];
    const set = dataSetOf(owner.spec.name, slot);
    const where = view.inSync.length === 0 ? '' : `, on ${view.inSync.join(', ')}`;
    const lines = [`${summarizeReplication(view)}${where}`, ...replicationProblems(view)];
    const holders = activeVolume(state, set)?.inSync.map((node) => peerName(state, node));
    const needsMachine = owner.desired === 'running' && !(slotState.kind === 'assigned' && isAlive(slotState.node));
    const isBlocked = view.inSync.length === 0 || rejections.some(({ filter }) => filter === 'in-sync copy');
    if (holders !== undefined && needsMachine && isBlocked)
      lines.push(
        holders.length === 0
          ? 'no machine has all of its writes'
          : `its data is on ${holders.join(', ')}, and the task waits until it can run there`,
        `task-org restore ${owner.slots.length > 1 ? set : owner.spec.name} goes back to a backup instead, without later writes`,
      );
    const events = state.events.filter(({ type, subject }) => subject === set && EXPLAINING_EVENTS.has(type));
    for (const { at, message } of events.slice(-EXPLAINED_EVENTS))
      lines.push(
        `${new Date(at).toISOString().replace(/\.\d+/, '')} ${withNames(state, message).replace(`${set}: `, '')}`,
      );
    return lines.map((line) => `volume ${set}: ${line}`);
  });
}

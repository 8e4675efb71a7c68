import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { slotText } from '../lease/keys.ts';
import type { ClusterState } from '../state/types.ts';
import { compareRanks, PLACES_PER_STACK, startRanks } from './start-order.ts';

// Estimates when replicas that start together are ready: each machine works through their CPU time in the start order.

/** The CPU time that the engine and the peer spend on one start, as `npm run bench -- home` finds it on a present-day core. */
const OVERHEAD_MS = { docker: 900, process: 50, replicatedVolume: 700, commandCheck: 400 } as const;

/** What goes on beside the starts: the peer's share of a core, and the CPU time of each command check of a replica that is up. */
const ONGOING = { peerCores: 0.15, checkMs: 100, leastFreeShare: 0.25 } as const;

export interface PlannedStart {
  readonly task: TaskRecord;
  readonly slot: number;
  readonly node: NodeId;
}

type Facts = ReadonlyMap<NodeId, Pick<NodeFacts, 'resources' | 'copies'>>;

const commandCheckOf = ({ spec }: TaskRecord) =>
  spec.runtime === 'docker' && spec.healthCheck?.check.type === 'command' ? spec.healthCheck : undefined;

const overheadMs = (task: TaskRecord): number =>
  OVERHEAD_MS[task.spec.runtime] +
  (task.spec.replication === undefined ? 0 : OVERHEAD_MS.replicatedVolume) +
  (commandCheckOf(task) ? OVERHEAD_MS.commandCheck : 0);

/**
 * The time from now until each replica is ready, by `TASK.SLOT`. A few replicas start side by side in their usual time, so they are
 * left out unless one of them is known to compute for a while.
 */
export function startTimes(
  state: ClusterState,
  facts: Facts,
  starts: readonly PlannedStart[],
  isQueue = false,
): Map<string, number> {
  const rankOf = startRanks(state);
  const times = new Map<string, number>();
  for (const [node, here] of Map.groupBy(starts, (one) => one.node)) {
    const cores = facts.get(node)?.resources.cpus || 1;
    const isCrowd = isQueue || here.length > Math.max(PLACES_PER_STACK, 2 * cores);
    if (!isCrowd && !here.some(({ task }) => task.startCpuMs)) continue;
    here.sort((a, b) => compareRanks(rankOf(a.task), rankOf(b.task)) || a.task.acceptedIndex - b.task.acceptedIndex);
    let [elapsedMs, freeCores] = [0, cores - ONGOING.peerCores];
    for (const { task, slot } of here) {
      const ownMs = (task.startCpuMs ?? 0) + overheadMs(task);
      elapsedMs += ownMs / Math.max(freeCores, ONGOING.leastFreeShare * cores);
      freeCores -= ONGOING.checkMs / (commandCheckOf(task)?.intervalMs ?? Number.POSITIVE_INFINITY);
      // One start is assumed to use one core.
      times.set(slotText({ taskId: task.id, slot }), Math.round(Math.max(ownMs, elapsedMs)));
    }
  }
  return times;
}

export const isQueued = ({ cause }: Pick<ReplicaFact, 'cause'>): boolean => cause?.kind === 'queued';

/** Whether replicas wait for their turn to start on any live machine. Copies and backups would take CPU time from them. */
export const hasQueuedStarts = ({
  facts,
  isAlive,
}: {
  readonly facts: Facts;
  isAlive(node: NodeId): boolean;
}): boolean => [...facts].some(([node, { copies: replicas }]) => isAlive(node) && replicas.some(isQueued));

/** When the replicas that wait for their turn on a machine will be ready, counting those that are starting there. */
export function queueTimes(state: ClusterState, facts: Facts, node: NodeId): Map<string, number> {
  const starts = (facts.get(node)?.copies ?? []).flatMap((fact) => {
    const task = state.tasks.get(fact.taskId);
    return task && (isQueued(fact) || fact.state === 'starting') ? { task, slot: fact.slot, node } : [];
  });
  return startTimes(state, facts, starts, true);
}

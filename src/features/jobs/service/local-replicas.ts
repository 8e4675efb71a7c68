import type { Peer } from '../../../core/peer/peer.ts';
import { formatReplicaId } from '../../../core/reconcile/replica-id.ts';
import type { ReplicaId } from '../../../core/reconcile/types.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { taskAt } from '../../../model/task-update.ts';

export interface LocalReplica {
  readonly id: ReplicaId;
  readonly task: TaskRecord;
  readonly slot: number;
}

/** The replicas that the records assign to this machine. */
export function localReplicas(peer: Peer): LocalReplica[] {
  const { assignments, tasks } = peer.state();
  return [...(assignments.get(peer.self)?.values() ?? [])].flatMap(({ taskId, slot }) => {
    const current = tasks.get(taskId);
    const task = current && taskAt(current, slot);
    const record = task?.slots[slot];
    if (task === undefined || record?.state.kind !== 'assigned') return [];
    const generation = record.state.adopted ?? record.generation;
    return { id: formatReplicaId({ taskId, slot, generation, specVersion: task.specVersion }), task, slot };
  });
}

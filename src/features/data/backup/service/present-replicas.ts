import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica, ReplicaId } from '#core/reconcile/types.ts';
import { adoptionPhase } from '#core/state/adoptions.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { taskAt } from '#model/task-update.ts';
import type { BackupContext } from './context.ts';
import type { Writer } from './snapshots.ts';

export interface RunningReplica extends Writer {
  readonly set: DataSetId;
  /** Carries the generation in the current records, which for an adopted replica is the committed one. */
  readonly replica: DesiredReplica;
  /** False if it is stopped before it could start, for instance for want of its image. */
  readonly hasStarted: boolean;
}

interface Present {
  readonly of: RunningReplica;
  readonly isRunning: boolean;
}

/**
 * Returns a function that lists the running or stopping replicas on this machine that have a backup policy, except those for which
 * `isStopping` holds.
 */
export function watchReplicas(
  ctx: BackupContext,
  lastKnown: (set: DataSetId) => RunningReplica | undefined,
  isStopping: (replicaId: ReplicaId) => boolean,
): () => Map<DataSetId, Present> {
  const { peer } = ctx;
  /** Replicas whose replicated volume an adoption fills. A backup would slow the copy down, and a final one the service's start. */
  let filling = new Set<ReplicaId>();

  return () => {
    const found = new Map<DataSetId, Present>();
    const wasFilling = filling;
    filling = new Set();
    for (const { taskId, slot, generation, state, startedAt, specVersion = 1 } of peer.replicas()) {
      const task = peer.state().tasks.get(taskId);
      const runtime = task && ctx.runtime(task.spec.runtime);
      if (state !== 'running' && state !== 'stopping') continue;
      if (task?.spec.backup === undefined || runtime === undefined) continue;
      const slotState = task.slots[slot]?.state;
      const { spec, specVersion: wanted } = taskAt(task, slot);
      // After an update the old replica is still here, and needs its final backup under its own id.
      const replica = { taskId, slot, generation, specVersion, spec, exclusive: false };
      const idGeneration = (slotState?.kind === 'assigned' ? slotState.adopted : undefined) ?? generation;
      const replicaId = formatReplicaId({ ...replica, generation: idGeneration });
      const isHolder = spec.volumesOnly && spec.replication && adoptionPhase(peer.state(), spec) === 'copying';
      if (isHolder || wasFilling.has(replicaId)) filling.add(replicaId);
      if (filling.has(replicaId)) continue;
      const set = dataSetOf(task.spec.name, slot);
      const known = lastKnown(set);
      const of =
        specVersion !== wanted && known?.replicaId === replicaId
          ? known
          : { set, replicaId, replica, runtime, policy: task.spec.backup, hasStarted: startedAt !== null };
      if (!isStopping(replicaId)) found.set(set, { of, isRunning: state === 'running' });
    }
    return found;
  };
}

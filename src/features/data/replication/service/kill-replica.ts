import type { ReplicaId } from '#core/reconcile/types.ts';
import type { ReplicationContext } from './context.ts';

/** Has the supervisor kill a replica whose volume cannot serve it. It starts again even if it is a service without a restart policy. */
export function killReplica(
  { driver, supervisor }: Pick<ReplicationContext, 'driver' | 'supervisor'>,
  replicaId: ReplicaId,
): void {
  driver.post({ type: 'runtime', event: { type: 'killing', replicaId } });
  supervisor.deadline(replicaId, undefined);
}

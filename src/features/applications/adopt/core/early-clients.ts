import { exposureOf } from '#core/state/exposure.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { ReplicaFact } from '#model/facts.ts';
import type { TaskRecord } from '#model/records.ts';
import { volumesOf } from '#model/image-volumes.ts';
import { stackTasks } from '#features/applications/compose/model.ts';

/** First records version in which cancelling an adoption keeps a stack that clients may have reached. */
export const EARLY_CLIENTS_VERSION = 15;

const isUnstarted = ({ state, cause, startedAt, restarts }: ReplicaFact): boolean =>
  (state !== 'starting' || cause?.kind === 'dependency') && startedAt === null && restarts === 0;

/**
 * Says how clients may have written to the cluster's copy of a stack that is being adopted, so that Docker's is outdated. A task counts
 * as started unless `replicas` shows that none of its replicas has.
 */
export function whyClientsMayHaveWritten(
  state: ClusterState,
  stack: string,
  replicas: readonly ReplicaFact[] = [],
): string | undefined {
  const tasks = stackTasks(state, stack).filter(({ desired }) => desired === 'running');
  // Docker finds what was written to a host path.
  const hasCopy = (task: TaskRecord): boolean => volumesOf(task).some(({ readOnly }) => !readOnly);
  if (!tasks.some(hasCopy)) return undefined;
  for (const task of tasks) {
    const own = replicas.filter(
      ({ taskId, specVersion = 1 }) => taskId === task.id && specVersion === task.specVersion,
    );
    const waits = own.length === task.slots.length && own.every(isUnstarted);
    const exposure = !waits && exposureOf(state, task, own);
    if (exposure) return `clients may have written to ${task.spec.service ?? task.spec.name} through ${exposure}`;
  }
  return undefined;
}

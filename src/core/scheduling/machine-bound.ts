import { unprotectedPaths } from '#model/image-volumes.ts';
import { whyItWaits } from '#model/machine-ties.ts';
import type { TaskRecord } from '#model/records.ts';

/** Why a task waits for its faulty but living machine instead of moving; undefined if it may move. */
export function whyBoundToMachine(task: Pick<TaskRecord, 'spec' | 'imageVolumes'>): string | undefined {
  const { name, onNodeLoss } = task.spec;
  if (onNodeLoss === 'wait') return `the task waits for it (${whyItWaits(task.spec)})`;
  if (task.spec.group !== undefined || unprotectedPaths(task).length === 0) return undefined;
  return `its volumes have no backup, so it stays; to leave them behind: task-org migrate ${name} --without-data`;
}

import type { TaskSpec } from '../../model/task-spec.ts';
import { ownDataVolumes } from '../../model/task-mounts.ts';

/** Why a task waits for its faulty but living machine instead of moving; undefined if it may move. */
export function whyBoundToMachine(spec: TaskSpec): string | undefined {
  const { name, onNodeLoss, backup } = spec;
  if (onNodeLoss === 'wait') return 'the task waits for it (onNodeLoss: wait)';
  if (ownDataVolumes(spec).length === 0 || backup !== undefined) return undefined;
  return `its volumes have no backup, so it stays; to leave them behind: task-org migrate ${name} --without-data`;
}

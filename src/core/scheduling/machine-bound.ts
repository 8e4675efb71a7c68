import type { TaskSpec } from '../../model/task-spec.ts';

/** Why a task waits for its faulty but living machine instead of moving; undefined if it may move. */
export function whyBoundToMachine({ name, onNodeLoss, volumes, backup }: TaskSpec): string | undefined {
  if (onNodeLoss === 'wait') return 'the task waits for it (onNodeLoss: wait)';
  if (volumes.length === 0 || backup !== undefined) return undefined;
  return `its volumes have no backup, so it stays; to leave them behind: task-org migrate ${name} --without-data`;
}

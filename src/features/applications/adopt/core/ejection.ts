import { Attempt, adoptions } from '#core/state/adoptions.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { taskDesire } from '#core/state/apply-tasks.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { replacements } from '#core/state/replacements.ts';
import { hasUnsavedEdits } from '#core/state/resting-volumes.ts';
import { OK, refused } from '#core/state/results.ts';
import { createHash, stableText } from '#core/state/stable.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetRecord, hasBackups, newestBackup } from '#model/backups.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { isActive } from '#model/records.ts';
import { dataOwnersOf, StackName, stackTasks } from '#features/applications/compose/model.ts';

// The commands that hand a stack to Docker and take the stack back. See ../eject/README.md.

/** The data of the stack's tasks that are backed up, and of its removed tasks. */
export function stackDataSets(state: ClusterState, stack: string): DataSetRecord[] {
  const live = stackTasks(state, stack).flatMap(({ spec }) => (spec.backup === undefined ? [] : spec.name));
  const removed = dataOwnersOf(state, stack).filter((name) => !state.taskNames.has(name));
  return [...live, ...removed].flatMap((name) => dataSetsOf(state, name).filter(hasBackups));
}

/** Returns a hash that changes with every backup of the stack. */
export function dataVersion(state: ClusterState, stack: string): string {
  const hash = createHash();
  hash.add(stableText(stackDataSets(state, stack).map((set) => [set.id, newestBackup(set)?.root])));
  return hash.digest();
}

/** The commit of the data replacement `attempt`, which has stopped the stack. */
export const ejectStack = defineCommand({
  name: 'adoption.eject',
  schema: Closed({ stack: StackName, attempt: Attempt, basis: Str(64) }),
  apply: (change, { stack, attempt, basis }) => {
    const { state, by, at } = change;
    const [tasks, replacement] = [stackTasks(state, stack), replacements.get(state, attempt)];
    const { choices, undo: _, ...before } = adoptions.get(state, stack) ?? { phase: undefined };
    const isEdited = stackDataSets(state, stack).some(({ id }) => hasUnsavedEdits(state, id));
    if (replacement === undefined || tasks.some(isActive) || isEdited || basis !== dataVersion(state, stack))
      return refused('stale', 'the stack has run or changed meanwhile; run the command again');
    if (before.phase !== undefined && before.phase !== 'adopted' && before.phase !== 'ejected')
      return refused('refused', 'the stack is being adopted');
    const undo = { start: [...replacement.start], ...(before.phase !== undefined && { before }) };
    adoptions.put(change, stack, { phase: 'ejected', attempt, node: by, at, undo, ...(choices && { choices }) });
    replacements.put(change, attempt, { ...replacement, start: [] });
    // Every machine closes the ports of changed tasks.
    for (const { id } of tasks) change.tasks.add(id);
    addEvent(
      change,
      'stack.ejected',
      stack,
      `stack ${stack} was ejected to Docker on ${state.peers.get(by)?.name ?? by}`,
    );
    return OK;
  },
});

/** Returns the stack to the cluster. Propose this command only once Docker can no longer start the project. */
export const undoEjection = defineCommand({
  name: 'adoption.undo-eject',
  schema: Closed({ stack: StackName, attempt: Attempt }),
  apply: (change, { stack, attempt }) => {
    const { state, by, at } = change;
    const { attempt: present, undo, choices } = adoptions.get(state, stack) ?? {};
    if (present !== attempt || undo === undefined) return OK;
    if (undo.before === undefined) adoptions.delete(change, stack);
    else adoptions.put(change, stack, { ...undo.before, ...(choices && { choices }) });
    for (const { id: taskId } of stackTasks(state, stack)) {
      change.tasks.add(taskId);
      const command = { type: 'task.desire', by, at, taskId, desired: 'running', restart: false } as const;
      if (undo.start.includes(taskId)) taskDesire(change, command, 'Docker could not start its stack');
    }
    addEvent(change, 'stack.not-ejected', stack, `Docker could not start stack ${stack}, which stays in the cluster`);
    return OK;
  },
});

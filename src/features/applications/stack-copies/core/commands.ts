import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ApplyHook } from '#core/state/types.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { COPIES_VERSION as since } from '#model/task-copy.ts';
import { removeStackSecrets } from '#features/applications/secrets/core.ts';
import { DeployBody, deployStack, removeStack } from '#features/applications/compose/core.ts';
import { StackName, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { COPY_LIMITS, StackCopy, stackCopies } from '../model.ts';

// A copy's record and its tasks are added in one entry, and removed in one entry.

export const beginCopy = defineCommand({
  name: 'stack-copy.begin',
  since,
  schema: Closed({ copy: StackCopy, deployment: DeployBody }),
  apply: (change, { copy, deployment }) => {
    const { state } = change;
    if (stacks.get(state, copy.name)?.deployment === deployment.id) return OK;
    if (stacks.get(state, copy.name) !== undefined || stackTasks(state, copy.name).length > 0)
      return refused('name_in_use', `a stack called ${copy.name} exists; try again`);
    if (stackCopies.all(state).size >= COPY_LIMITS.copies)
      return refused('limit', `${COPY_LIMITS.copies} copies exist already; end one with task-org try --rm`);
    const result = deployStack.apply(change, deployment);
    if (result.ok) stackCopies.put(change, copy.name, copy);
    return result;
  },
});

/** Removes a copy at once. Ending one that does not exist does nothing. */
export const endCopy = defineCommand({
  name: 'stack-copy.end',
  since,
  schema: Closed({ name: StackName, reason: Str(512) }),
  apply: (change, { name, reason }) => {
    const copy = stackCopies.get(change.state, name);
    if (copy === undefined) return OK;
    removeStack.apply(change, { name, data: true });
    removeStackSecrets(change, name);
    stackCopies.delete(change, name);
    addEvent(change, 'stack.copy-ended', name, `the copy ${name} of stack ${copy.stack} has ended: ${reason}`);
    return OK;
  },
});

export const copyHook: ApplyHook = { since, run: () => {} };
